/* Pair quorums, read confirmation, one joint membership change and one loss of log entries, as raft-core implements them.
 *
 * There are no message queues. What a leader has sent in term t is a prefix of its log (tlog), its commit index (tcommit)
 * and its announcements (ann), all of which only grow. A follower may act on them at any later time, even after that leader
 * is gone, which covers delay, loss, duplication and reordering. Acknowledgements (acked) are treated in the same way.
 * An election is one step. There are no clocks, so pre-votes, transfers and ordered campaigns are all "some election".
 * Linearizable reads run one at a time, and start at any time on any node. Only leaders have unsynced entries: a follower
 * with such an entry can do nothing that it could not do without it.
 *
 * A leader may announce its durable index or not, so the model covers every rule that withholds announcements, such as the
 * one that announces only what the other responsive voters could commit too.
 *
 * With RENEWALS, one write ends a lease, and renewals of that lease take the place of reads.
 *
 * Checked: committed prefixes agree on all nodes; every later leader has every committed entry; no committed entry is
 * truncated; the read index is at least every commit index that any node had when the read began; no renewal succeeds that
 * began after any node had committed the end of the lease.
 * Not modelled: snapshots, lease reads, images, repair from other logs, feature levels, the state machine, liveness. */
#ifndef N
#define N 3          /* nodes */
#endif
#ifndef T
#define T 2          /* highest term, up to 3 */
#endif
#ifndef L
#define L 3          /* highest log index; index 1 is committed in term 1 */
#endif
#ifndef OLD
#define OLD 7        /* voters before the change, as a bit set */
#endif
#ifndef NEW
#define NEW OLD      /* voters after it; the other nodes are learners */
#endif
#ifndef CANDIDATES
#define CANDIDATES 31 /* the nodes that campaign */
#endif
#ifndef CRASHES
#define CRASHES 1
#endif
#ifndef LOSSES
#define LOSSES 0
#endif
#ifndef WRITES
#define WRITES L     /* client writes in all */
#endif
#ifndef READS
#define READS 1
#endif
#ifndef RENEWALS
#define RENEWALS 0
#endif

/* An entry is term * 4 + the membership in effect after it: 0 old, 1 joint, 2 new. */
#define TERM(e) ((e) >> 2)
#define CONF(e) ((e) & 3)
#define LOG(n,i) log[(n) * (L + 1) + (i)]
#define TLOG(t,i) tlog[((t) - 1) * (L + 1) + (i)]
#define AT(t,n) (((t) - 1) * N + (n))
#define BIT(n) (1 << (n))
#define HAS(s,n) (((s) >> (n)) & 1)
#define COUNT(s) (HAS(s,0) + HAS(s,1) + HAS(s,2) + HAS(s,3) + HAS(s,4))
#define MAJORITY(s,v) (2 * COUNT((s) & (v)) > COUNT(v))
#define QUORUM(s,c) (((c) == 2 || MAJORITY(s,OLD)) && ((c) == 0 || MAJORITY(s,NEW)))
#define VOTERS(c) ((c) == 0 -> OLD : ((c) == 2 -> NEW : (OLD | NEW)))
#define MAX(a,b) ((a) > (b) -> (a) : (b))
#define MIN(a,b) ((a) < (b) -> (a) : (b))
#define LAST(n) LOG(n,length[n])
#define POS(n) (TERM(LAST(n)) * 16 + length[n])
#define LEADS(n) (leader[term[n]] == (n) + 1)
#define CURRENT(n,i) (TERM(LOG(n,i)) == term[n])
#define COMMIT(n) tcommit[term[n]]
#define SETTLED(n) (COMMIT(n) >= start[term[n]] && CONF(LOG(n,COMMIT(n))) == CONF(LAST(n)))

/* Leader::pairs_with */
#if defined(BUG_PAIR_DURING_CHANGE)
#define PAIRS(l,f) (COMMIT(l) >= start[term[l]] && QUORUM(BIT(l) | BIT(f), CONF(LOG(l,COMMIT(l))) == 2 -> 2 : 0))
#elif defined(BUG_PAIR_WITH_ANY_VOTER)
#define PAIRS(l,f) (SETTLED(l) && CONF(LAST(l)) != 1 && HAS(VOTERS(CONF(LAST(l))),f))
#else
#define PAIRS(l,f) (SETTLED(l) && CONF(LAST(l)) != 1 && HAS(VOTERS(CONF(LAST(l))),l) && \
  HAS(VOTERS(CONF(LAST(l))),f) && QUORUM(BIT(l) | BIT(f), CONF(LAST(l))))
#endif
#ifdef BUG_ANNOUNCE_UNSYNCED
#define SYNCED(l) length[l]
#else
#define SYNCED(l) durable[l]
#endif
#ifdef BUG_COMMIT_ANY_TERM
#define MAY_COMMIT(n,i) 1
#else
#define MAY_COMMIT(n,i) CURRENT(n,i)
#endif
#ifdef BUG_ECHO_AFTER_LOSS
#define UNREPORTED(n) 0
#else
#define UNREPORTED(n) (loser == (n) + 1 && reported != term[n])
#endif
/* The index up to which an end of the lease stops a renewal. Both parts are as of the renewal's arrival. */
#ifdef BUG_RENEWAL_IGNORES_ANNOUNCED
#define RENEWAL_BOUND rindex
#else
#define RENEWAL_BOUND MAX(rindex, rannounced)
#endif
/* min_read_index: a new leader's commit index may be behind that of an earlier leader, unless it covers the whole log. */
#ifdef BUG_IGNORE_EARLIER_TERMS
#define KNOWN_COMMIT(l) COMMIT(l)
#else
#define KNOWN_COMMIT(l) (COMMIT(l) + 1 >= start[term[l]] -> COMMIT(l) : start[term[l]])
#endif
#define IS_END(e) (end_index > 0 && TERM(e) == end_term)

byte term[N], length[N], durable[N], log[N * (L + 1)];
byte leader[T + 1], start[T + 1], tcommit[T + 1], tlength[T + 1], tlog[T * (L + 1)];
byte ann[T * N], acked[T * N];
byte chosen[L + 1], nchosen;      /* the longest prefix that any node has committed */
byte crashes, losses, writes;
byte loser, bound, reported, lost; /* the quarantined node + 1, its former position, and what the leader of `reported` assumes */
byte loser_was;
/* The read: 0 none, 1 request in flight, 2 in a round. */
byte rstate, rneed, rterm, rnode, rindex, rannounced, rechoed, report[N];
byte end_index, end_term;         /* the entry that ends the lease */
hidden byte i, j, k, s;

inline commit(n, upto) {
  for (j : 1 .. upto) { assert(j > nchosen || chosen[j] == LOG(n,j)); chosen[j] = LOG(n,j) }
  nchosen = MAX(nchosen, upto);
  for (j : term[n] + 1 .. T) { assert(tlength[j] == 0 || (tlength[j] >= upto && TLOG(j,upto) == LOG(n,upto))) }
  skip
}
inline append(n, conf) {
  k = term[n] * 4 + conf; length[n]++; LOG(n,length[n]) = k; TLOG(term[n],length[n]) = k; tlength[term[n]] = length[n]
}
inline cut(n, upto) {
  for (j : upto + 1 .. L) { LOG(n,j) = 0 }
  length[n] = upto; durable[n] = MIN(durable[n], upto)
}
inline end_read() {
  rstate = 0; rneed = 0; rterm = 0; rnode = 0; rindex = 0; rannounced = 0; rechoed = 0;
  for (j : 0 .. N - 1) { report[j] = 0 }
  skip
}
inline step_down(n) {
  if
  :: LEADS(n) -> leader[term[n]] = 0; start[term[n]] = 0;
     for (j : 0 .. N - 1) { acked[AT(term[n],j)] = 0 }
     if :: (rstate == 1 || rstate == 2) && rterm == term[n] -> end_read() :: else fi
  :: else
  fi
}
inline enter(n, t) { if :: term[n] < t -> step_down(n); term[n] = t :: else fi }
inline announced(t) { k = 0; for (j : 0 .. N - 1) { k = MAX(k, ann[AT(t,j)]) } }
/* Leader::on_read */
inline begin_round(l) {
  announced(term[l]); rstate = 2; rterm = term[l]; rnode = l; rechoed = BIT(l); rannounced = k;
  rindex = KNOWN_COMMIT(l)
}

/* The voters in the set q elect n in term t. Their choice is part of the step, which keeps the generated program small. */
#define GRANTS(v,n,t,q) (!HAS(q,v) || (v < N && term[v % N] < t && POS(n) >= POS(v % N) && (loser != v + 1 || POS(n) >= bound)))
#define ASK(v,t) if :: v < N && v != n && HAS(VOTERS(CONF(LAST(n))),v) && GRANTS(v,n,t,BIT(v)) -> q = q | BIT(v) :: true fi;
#define ELECT(t) :: atomic { HAS(CANDIDATES,n) && t <= T && term[n] < t && tlength[MIN(t,T)] == 0 && length[n] < L && durable[n] == length[n] && loser != n + 1 -> \
    q = BIT(n); ASK(0,t) ASK(1,t) ASK(2,t) ASK(3,t) ASK(4,t) \
    d_step { if :: QUORUM(q, CONF(LAST(n))) -> elect(n, t, q) :: else fi; q = 0 } }
inline elect(n, t, q) {
  s = t;
  for (i : 0 .. N - 1) { if :: HAS(q,i) -> enter(i, s) :: else fi }
  assert(length[n] >= nchosen && LOG(n,nchosen) == chosen[nchosen] || s < TERM(chosen[nchosen]));
  for (j : 1 .. length[n]) { TLOG(s,j) = LOG(n,j) }
  if :: LAST(n) == chosen[length[n]] -> tcommit[s] = length[n] :: else fi;  /* it may know that its log is committed */
  leader[s] = n + 1; append(n, CONF(LAST(n))); start[s] = length[n]
}

/* Node n takes the next entry that the leader of term t has sent (Common::append_from_leader). */
#define FOLLOW(t) :: d_step { t <= T && term[n] <= t && !(term[n] == t && LEADS(n)) && tlength[MIN(t,T)] > 0 && \
    (term[n] < t || length[n] < tlength[MIN(t,T)] || TERM(LAST(n)) < t) && loser_was != t * 8 + n -> follow(n, t) }
inline follow(n, t) {
  s = t;
  if
  :: term[n] < s -> enter(n, s)
  :: else ->
     i = 1; do :: i <= length[n] && LOG(n,i) == TLOG(s,i) -> i++ :: else -> break od;
     if :: i <= length[n] -> assert(i > nchosen || LOG(n,i) != chosen[i] || s < TERM(chosen[nchosen])); cut(n, i - 1) :: else fi;
     length[n] = i; durable[n] = i; LOG(n,i) = TLOG(s,i);
     if :: leader[s] && CURRENT(n,i) -> acked[AT(s,n)] = MAX(acked[AT(s,n)], i) :: else fi
  fi
}
#define ACKED(n,v,x) (v < N && (v == n -> durable[n] : acked[AT(term[n], v % N)]) >= x -> BIT(v) : 0)
#define HOLDERS(n,x) (ACKED(n,0,x) | ACKED(n,1,x) | ACKED(n,2,x) | ACKED(n,3,x) | ACKED(n,4,x))
/* Leader::advance_commit */
#define ADVANCE(x) :: d_step { x <= L && LEADS(n) && x > COMMIT(n) && x <= length[n] && CURRENT(n,MIN(x,L)) && \
    QUORUM(HOLDERS(n,x), CONF(LAST(n))) -> COMMIT(n) = x; commit(n, x) }
/* Follower::commit_with_leader. The node responds to clients at once, so only the effect on `chosen` matters. */
#define INFER(x) :: d_step { x <= L && !LEADS(n) && x <= ann[AT(term[n],n)] && x <= durable[n] && MAY_COMMIT(n,MIN(x,L)) -> commit(n, x) }
#define LD (leader[term[n]] - 1)
#define HAS_LEADER (leader[term[n]] != 0 && !LEADS(n))

proctype node(byte n) {
  byte q;
end: do
  ELECT(2)
#if T > 2
  ELECT(3)
#endif
  FOLLOW(1) FOLLOW(2) FOLLOW(3)
  ADVANCE(2) ADVANCE(3) ADVANCE(4) ADVANCE(5)
  INFER(2) INFER(3) INFER(4) INFER(5)
  :: d_step { LEADS(n) && length[n] < L && writes < WRITES -> writes = (WRITES < L -> writes + 1 : 0); append(n, CONF(LAST(n))) }
  :: d_step { NEW != OLD && LEADS(n) && length[n] < L && SETTLED(n) && CONF(LAST(n)) < 2 -> append(n, CONF(LAST(n)) + 1) }
  :: d_step { durable[n] < length[n] -> durable[n]++ }
  /* Leader::announce_durable, to n */
  :: d_step { HAS_LEADER && SYNCED(LD) > tcommit[term[n]] && ann[AT(term[n],n)] < SYNCED(LD) && PAIRS(LD,n) -> ann[AT(term[n],n)] = SYNCED(LD) }
  :: d_step { crashes < CRASHES && (LEADS(n) || durable[n] < length[n]) -> crashes++; step_down(n); s = durable[n]; cut(n, s) }
  /* Damage removes the last entry, and keeps the ballot. The leader may forget the match index. */
  :: d_step { losses < LOSSES && durable[n] > 1 -> losses++; if :: LEADS(n) -> loser_was = term[n] * 8 + n :: else fi;
       step_down(n); loser = n + 1; bound = term[n] * 16 + durable[n]; s = durable[n] - 1; cut(n, s) }
  :: d_step { loser == n + 1 && HAS_LEADER && reported != term[n] -> reported = term[n]; lost = ann[AT(term[n],n)]; bound = POS(LD) }
  :: d_step { loser == n + 1 && durable[n] == length[n] && POS(n) >= bound && (reported == term[n] || TERM(LAST(n)) == bound / 16) -> loser = 0; bound = 0; reported = 0; lost = 0 }
  /* The read. */
  :: d_step { READS && !RENEWALS && rstate == 0 && LEADS(n) -> rneed = nchosen; begin_round(n) }
  :: d_step { READS && !RENEWALS && rstate == 0 && HAS_LEADER -> rneed = nchosen; rstate = 1; rterm = term[n]; rnode = n }
  /* Leader::on_follower_read */
  :: d_step { rstate == 1 && LEADS(n) && rterm == term[n] ->
       if
       :: PAIRS(n,rnode) -> announced(term[n]); ann[AT(term[n],rnode)] = (k > COMMIT(n) -> k : ann[AT(term[n],rnode)]);
#ifdef BUG_READ_IGNORES_ANNOUNCED
          k = 0;
#endif
          assert(MAX(k, COMMIT(n)) >= rneed); end_read()
       :: else -> begin_round(n)
       fi }
  :: d_step { rstate == 1 && LEADS(n) && rterm == term[n] -> begin_round(n) }   /* queue_provisional_reads */
  /* An acknowledgement echoes the round, with Common::own_commit_bound. A rejection echoes it without. */
  :: d_step { rstate == 2 && rterm == term[n] && n != rnode && report[n] == 0 && !UNREPORTED(n) -> rechoed = rechoed | BIT(n);
       report[n] = 1 + MAX((CURRENT(n,durable[n]) -> durable[n] : 0), (loser == n + 1 && reported == term[n] -> lost : 0)) }
  :: d_step { rstate == 2 && rterm == term[n] && !HAS(rechoed,n) -> rechoed = rechoed | BIT(n) }
  /* A renewal shares the round of a read, but does not wait for the read index. */
  :: d_step { RENEWALS && end_index == 0 && LEADS(n) && length[n] < L -> append(n, CONF(LAST(n))); end_index = length[n]; end_term = term[n] }
  :: d_step { RENEWALS && rstate == 0 && LEADS(n) -> rneed = IS_END(chosen[end_index]); begin_round(n) }
  :: d_step { RENEWALS && rstate == 2 && rnode == n && QUORUM(rechoed, CONF(LAST(n))) ->
       assert(!rneed || (IS_END(LOG(n,end_index)) && end_index <= RENEWAL_BOUND)); end_read() }
  /* Leader::confirm_reads */
  :: d_step { !RENEWALS && rstate == 2 && rnode == n && QUORUM(rechoed, CONF(LAST(n))) ->
       k = 0;
       for (j : 0 .. N - 1) { k = MAX(k, (report[j] -> MIN(ann[AT(rterm,j)], report[j] - 1) : ann[AT(rterm,j)])) }
#ifdef BUG_READ_IGNORES_ANNOUNCED
       k = 0;
#endif
       k = MAX(rindex, MIN(rannounced, k));
       if :: k <= COMMIT(n) -> assert(k >= rneed); end_read() :: else fi }
  od
}

init {
  atomic {
    d_step {
      for (i : 0 .. N - 1) { term[i] = 1; length[i] = 1; durable[i] = 1; LOG(i,1) = 4 }
      leader[1] = 1; start[1] = 1; tcommit[1] = 1; tlength[1] = 1; TLOG(1,1) = 4; chosen[1] = 4; nchosen = 1
    }
    run node(0); run node(1); run node(2);
#if N > 3
    run node(3);
#endif
#if N > 4
    run node(4);
#endif
  }
}
