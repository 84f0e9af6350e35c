/* The guard on discarding (raft-core/src/rollback.rs, kv-replica/src/roll_call/witness.rs), with three voters.
 *
 * The nodes in IMAGES are copied at one moment and restored at a later one, when the power fails on all nodes. They may then
 * elect leaders and commit entries before they meet a node whose marks reveal the loss. A follower takes the whole log of its
 * leader in one step, by appends or as a snapshot. Raft compares only terms, so an entry also has a serial number.
 *
 * Checked: every committed entry stays in some node's log or in a copy that a node has kept; no node follows a leader whose
 * log only appears to match its own.
 * Assumed: marks are saved at once, and a node that is about to discard entries can reach the others. If a majority is
 * restored, the third node has marks that reveal both images. If one node is, no election lies between copy and restore.
 * An image has no entries of a deposed leader, since a mark has only the index of a committed entry, and not its term.
 * Not modelled: timers, the divergence check, damage, membership changes, a second restore. */
#ifndef IMAGES
#define IMAGES 2     /* a bit set; node 0 leads term 1 */
#endif
#ifndef T
#define T 3          /* highest term */
#endif
#ifndef E
#define E 4          /* entries in all, including each leader's first; up to 7 */
#endif

#define BIT(n) (1 << (n))
#define HAS(s,n) (((s) >> (n)) & 1)
#define MAX(a,b) ((a) > (b) -> (a) : (b))
#define IS_MAJORITY (HAS(IMAGES,0) + HAS(IMAGES,1) + HAS(IMAGES,2) > 1)
/* An entry is term * 8 + its serial number. */
#define TERM(e) ((e) >> 3)
#define LOG(n,i) log[(n) * (E + 1) + (i)]
#define COPY(n,i) copy[(n) * (E + 1) + (i)]
#define LAST_TERM(n) TERM(LOG(n,length[n]))
#define POS(n) (LAST_TERM(n) * 8 + length[n])
#define AT(w,p) ((w) * 3 + (p))
#define NEXT(n) (((n) + 1) % 3)
#define PREV(n) (((n) + 2) % 3)
#define MET(a,b) (phase < 2 || HAS(met, 3 - (a) - (b)))
#define MET_ALL(n) (MET(n,NEXT(n)) && MET(n,PREV(n)))
#define ACTIVE(n) (!outdated[n] && !halted[n])
#define REVEALS(w,p) (HAS(IMAGES,p) && (copy_term[p] < mark_term[AT(w,p)] || copy_length[p] < mark_index[AT(w,p)]))
/* The outdated node p has been where w's log does not reach, and w is not known to be an image itself. */
#define ALARMS(p,w) (outdated[p] && !is_image[w] && (POS(p) > POS(w) || (commit[w] < length[w] && term[p] > LAST_TERM(w))))

byte term[3], length[3], commit[3], log[3 * (E + 1)], bound[3];
bit leads[3], is_image[3], outdated[3], has_moved_on[3], doubts[3], halted[3];
byte copy_term[3], copy_length[3], copy[3 * (E + 1)];
byte mark_term[9], mark_index[9];
byte phase;                /* 0 before the copy, 1 before the restore, 2 after it */
byte met;                  /* the pairs that have compared marks since the restore, by the node that is not in the pair */
byte serial, committed, kept; /* the last two are sets of serial numbers */
hidden byte i, j, held;

inline append(n) { serial++; length[n]++; LOG(n,length[n]) = term[n] * 8 + serial }
/* Only the marks of the images matter, and only those that outlive the restore. */
inline raise_mark(w, p) {
  if :: HAS(IMAGES,p) && !HAS(IMAGES,w) -> mark_term[AT(w,p)] = term[p]; mark_index[AT(w,p)] = commit[p] :: else fi
}
inline add_log(set, n) { for (j : 1 .. length[n]) { set = set | BIT(LOG(n,j) & 7) } skip }
#ifdef BUG_VOTE_IS_HARMLESS
#define MOVED_ON(p) (LAST_TERM(p) > copy_term[p])
#else
#define MOVED_ON(p) (term[p] > copy_term[p])
#endif
inline check(w, p) {
  if
  :: REVEALS(w,p) -> outdated[p] = 1; is_image[p] = 1; leads[p] = 0; has_moved_on[p] = MOVED_ON(p); doubts[p] = has_moved_on[p]
  :: else
  fi
}
inline guard(n) {
#ifndef BUG_DISCARD_UNGUARDED
  if :: doubts[n] || ALARMS(NEXT(n),n) || ALARMS(PREV(n),n) -> add_log(kept, n) :: else fi;
#endif
  skip
}
inline take_log(n, l) {
  for (j : 1 .. E) { LOG(n,j) = LOG(l,j) }
  length[n] = length[l]; commit[n] = length[l]; commit[l] = length[l]; doubts[n] = 0; add_log(committed, l);
  if
  :: phase == 1 -> raise_mark(l, n);
#ifndef BUG_NO_MARK_OF_LEADER
     raise_mark(n, l)
#endif
  :: else
  fi;
  held = kept; add_log(held, 0); add_log(held, 1); add_log(held, 2);
  assert((committed & ~held) == 0)
}
/* Sets i to the first index at which the terms of the two logs differ, or at which one of them has ended. */
inline compare(n, l) {
  term[n] = term[l]; leads[n] = 0;
  i = 1; do :: i <= length[n] && i <= length[l] && TERM(LOG(n,i)) == TERM(LOG(l,i)) -> i++ :: else -> break od; skip
}
#define FOLLOWS(l) (leads[l] && ACTIVE(n) && term[n] <= term[l] && MET(n,l) && MET_ALL(n))
/* The first condition lets two nodes proceed that cannot reach the third, as long as the follower discards nothing. */
#define APPENDS(l) :: d_step { leads[l] && ACTIVE(n) && term[n] <= term[l] && MET(n,l) && \
      (MET_ALL(n) || (length[n] <= length[l] && LAST_TERM(n) == TERM(LOG(l,length[n])))) -> compare(n, l); \
    if \
    :: i <= commit[n] -> halted[n] = 1 \
    :: else -> assert(LOG(n,i - 1) == LOG(l,i - 1)); if :: i <= length[n] -> guard(n) :: else fi; take_log(n, l) \
    fi }
/* A snapshot does not show whether it contains the follower's entries. */
#define SNAPSHOT(l) :: d_step { FOLLOWS(l) && length[l] > length[n] -> term[n] = term[l]; leads[n] = 0; guard(n); take_log(n, l) }
#define ELECT(v) :: d_step { ACTIVE(n) && ACTIVE(v) && MET(n,v) && term[n] < T && term[v] <= term[n] && serial < E && \
      POS(n) >= MAX(POS(v), MAX(bound[n], bound[v])) && (phase != 1 || IS_MAJORITY) -> \
    term[n]++; term[v] = term[n]; leads[v] = 0; leads[n] = 1; append(n) }
/* An image that has moved on waits long enough for the other two nodes to compare their marks as well (SHOW_TIME). */
#ifdef BUG_MAJORITY_RECOVERS
#define MAY_RECOVER(n) 1
#else
#define MAY_RECOVER(n) (!has_moved_on[n] || (met == 7 && !outdated[NEXT(n)] && !outdated[PREV(n)]))
#endif
#define IS_SETTLED(p) (!HAS(IMAGES,p) || length[p] == commit[p] || (leads[p] && term[p] >= MAX(term[NEXT(p)], term[PREV(p)])))
#define IS_REVEALED(p) (!HAS(IMAGES,p) || (!HAS(IMAGES,NEXT(p)) && REVEALS(NEXT(p),p)) || (!HAS(IMAGES,PREV(p)) && REVEALS(PREV(p),p)))

proctype node(byte n) {
end: do
  ELECT(NEXT(n)) ELECT(PREV(n)) APPENDS(NEXT(n)) APPENDS(PREV(n)) SNAPSHOT(NEXT(n)) SNAPSHOT(PREV(n))
  :: d_step { leads[n] && serial < E -> append(n) }
  :: d_step { term[n] < term[NEXT(n)] && ACTIVE(n) && MET(n,NEXT(n)) -> term[n] = term[NEXT(n)]; leads[n] = 0 }
  /* The roll call: reports between copy and restore, and the comparison between the other two nodes afterwards. */
  :: d_step { phase == 1 -> raise_mark(NEXT(n), n); raise_mark(PREV(n), n) }
  :: d_step { phase == 2 && !HAS(met,n) -> met = met | BIT(n); check(NEXT(n), PREV(n)); check(PREV(n), NEXT(n)) }
  /* Survey::bounds. The peers have seen by then that the node is outdated. */
  :: d_step { outdated[n] && MET_ALL(n) && MAY_RECOVER(n) ->
       doubts[NEXT(n)] = doubts[NEXT(n)] | ALARMS(n,NEXT(n)); doubts[PREV(n)] = doubts[PREV(n)] | ALARMS(n,PREV(n));
       outdated[n] = 0; term[n] = MAX(term[0], MAX(term[1], term[2])); bound[n] = MAX(POS(0), MAX(POS(1), POS(2))) }
  :: d_step { n == 0 && phase == 0 && IS_SETTLED(0) && IS_SETTLED(1) && IS_SETTLED(2) -> phase = 1;
       for (i : 0 .. 2) {
         if :: HAS(IMAGES,i) -> copy_term[i] = term[i]; copy_length[i] = length[i]; for (j : 1 .. E) { COPY(i,j) = LOG(i,j) } skip :: else fi
       }
       skip }
  /* No node remembers its commit index. An entry that only the images had is lost by the restore itself. */
  :: d_step { n == 0 && phase == 1 && (!IS_MAJORITY || (IS_REVEALED(0) && IS_REVEALED(1) && IS_REVEALED(2))) -> phase = 2; held = 0;
       for (i : 0 .. 2) {
         leads[i] = 0; commit[i] = 0;
         if :: HAS(IMAGES,i) -> term[i] = copy_term[i]; length[i] = copy_length[i]; for (j : 1 .. E) { LOG(i,j) = COPY(i,j) } skip :: else fi;
         add_log(held, i)
       }
       committed = committed & held }
  od
}

init {
  atomic {
    d_step { term[0] = 1; term[1] = 1; term[2] = 1; leads[0] = 1; append(0) }
    run node(0); run node(1); run node(2)
  }
}
