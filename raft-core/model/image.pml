/* Elections after one node is restored from an image (raft-core/src/rollback.rs, kv-replica/src/roll_call/survey.rs).
 * Logs are equal, and votes travel one by one. Node 0 leads term 1. The image, node 1, is from term 1, and is always detected.
 * If it was copied over the directory, the log may still show term 2, and the node then raises its ballot (startup/rebuild.rs).
 * That case may go undetected.
 * Checked: at most one leader in term 2, and the image votes for at most one other node in that term.
 * Not modelled: logs, pre-votes, membership changes, a second image. */
#ifndef N
#define N 3
#endif
#define BIT(n) (1 << (n))
#define HAS(s,n) (((s) >> (n)) & 1)
#define COUNT(s) (HAS(s,0) + HAS(s,1) + HAS(s,2) + HAS(s,3) + HAS(s,4))
/* A majority reveals every election that was won, but not one that is still open. */
#ifdef BUG_MAJORITY_REPORTS
#define COVERED (2 * COUNT(surveyed) > N)
#else
#define COVERED (COUNT(surveyed) == N - 1)
#endif
#ifdef BUG_RAISE_WITHOUT_VOTE
#define RAISED_VOTE 0
#else
#define RAISED_VOTE 1
#endif
byte term[N] = 1, votes[N], voted[N], leader, surveyed, highest = 1;
byte chosen; /* the node + 1 that node 1 has voted for, even if it has forgotten */
byte phase; /* of node 1: 0 intact, 1 ignores its peers, 2 follows, 3 votes again */
#define MAY_VOTE(n) (n != 1 || phase == 0 || phase == 3)
#define VOTE(c) :: d_step { c < N && votes[c % N] && !voted[n] && MAY_VOTE(n) -> term[n] = 2; voted[n] = 1; votes[c % N] = votes[c % N] | BIT(n); \
    if :: n == 1 -> assert(chosen == 0 || chosen == c + 1); chosen = c + 1 :: else fi }
active [N] proctype node() {
  byte n = _pid;
end: do
  :: d_step { term[n] == 1 && MAY_VOTE(n) -> term[n] = 2; voted[n] = 1; votes[n] = BIT(n) }
  VOTE(0) VOTE(1) VOTE(2) VOTE(3) VOTE(4)
  :: d_step { 2 * COUNT(votes[n]) > N -> assert(leader == 0 || leader == n + 1); leader = n + 1 }
  :: d_step { n == 1 && phase == 0 -> phase = 1; term[1] = 1; voted[1] = 0; votes[1] = 0 }
  :: atomic { n == 1 && phase == 0 && term[1] == 2 && leader -> voted[1] = RAISED_VOTE; votes[1] = 0; if :: phase = 1 :: phase = 3 fi }
  :: d_step { n != 1 && phase == 1 -> surveyed = surveyed | BIT(n); highest = (term[n] > highest -> term[n] : highest) }
  :: d_step { n == 1 && phase == 1 && COVERED -> phase = 2; term[1] = highest; voted[1] = (highest == 2) }
  :: d_step { n == 1 && phase == 2 && (term[1] == 1 && term[0] == 1 || leader) -> phase = 3 }
  od
}
