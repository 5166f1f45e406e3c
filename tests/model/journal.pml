/* The journal's elections, window of open slots, one change of members and one lease.
 * `make model` checks it; docs/concepts/safety.md maps its steps to the code.
 *
 * There are no channels. A message is a step of its receiver, which may come late or never, and a crash
 * is a process that takes no more steps. Each ballot has a leader process, and all of them run at once.
 */
#define NODES   3
#define BALLOTS 3
#define WINDOW  2
#ifndef SLOTS
#define SLOTS   6
#endif
#ifndef FENCE
#define FENCE   WINDOW  /* 0: no fence; 1: a single no-op, as in Raft */
#endif

mtype = { NOOP, EXPIRE, REMOVE };  /* 0: no value. REMOVE takes node 2 out of the voters. */

/* Arrays are indexed by slot; the slots are 1 to SLOTS. */
typedef Acceptor { byte promised = 1; byte ballot[SLOTS + 2]; mtype value[SLOTS + 2] };
Acceptor node[NODES];

mtype log[SLOTS + 2];
byte applied;             /* the log is chosen and folded up to here */
byte removed_from = 255;  /* the first slot without node 2 */
bool expired;
byte requested;           /* a bit for each value: each is proposed as new at most once */
bool renewed, refused;    /* what clients were told */
hidden byte s, n;

#define HAS(set, member)  (((set) >> (member)) & 1)
#define QUORUM(set, slot) (HAS(set, 0) + HAS(set, 1) + (HAS(set, 2) && (slot) < removed_from) >= 2)
#define FOLLOWERS    ((node[0].promised <= b) + 2 * (node[1].promised <= b) + 4 * (node[2].promised <= b))
#define INHERITED(slot)   (fence_end == 255 || (slot) <= fence_end || (slot) <= open_max)
#define MAY_PROPOSE       (next <= SLOTS && next <= chosen + WINDOW && QUORUM(promisers, next))
#define RECOVERED         (!INHERITED(chosen + 1) && QUORUM(promisers, chosen + 1))
#define MAY_ANSWER        (RECOVERED && QUORUM(FOLLOWERS, chosen + 1))  /* a probe would succeed */
#define IN_FLIGHT(entry)  (value[chosen + 1] == entry || (next > chosen + 2 && value[chosen + 2] == entry))

/* Phase 1. It goes on for as long as the voters of the next slot lack a quorum of promises. */
inline promise(voter) {
  d_step {
    !HAS(promisers, voter) && !QUORUM(promisers, next) && node[voter].promised <= b &&
        (next == chosen + 1 || chosen == applied) ->
    node[voter].promised = b;
    promisers = promisers | (1 << voter);
    do  /* learn what is chosen already */
    :: chosen < applied -> chosen++; next++; value[chosen] = 0; best[chosen] = 0
    :: else -> break
    od;
    for (s : next .. SLOTS) {
      if
      :: node[voter].ballot[s] > best[s] ->
         best[s] = node[voter].ballot[s];
         value[s] = node[voter].value[s];
         open_max = (s > open_max -> s : open_max)
      :: else
      fi
    }
    skip
  }
}

/* Propose an inherited slot. The first one without a value fixes the end of the fence. */
inline recover() {
  d_step {
    MAY_PROPOSE && INHERITED(next) ->
    if
    :: !value[next] && fence_end == 255 -> fence_end = next - 1 + FENCE
    :: else -> value[next] = (value[next] -> value[next] : NOOP); best[next] = 0; next++
    fi
  }
}

inline propose(entry, is_wanted) {
  d_step {
    RECOVERED && MAY_PROPOSE && b < BALLOTS && !HAS(requested, entry) && is_wanted ->
    requested = requested | (1 << entry);
    value[next] = entry;
    next++
  }
}

inline accept(voter, slot) {
  d_step {
    slot < next && b < BALLOTS && node[voter].promised <= b && !HAS(acks[slot], voter) ->
    node[voter].promised = b;
    acks[slot] = acks[slot] | (1 << voter);
    if
    :: slot > applied -> node[voter].ballot[slot] = b; node[voter].value[slot] = value[slot]
    :: else
    fi
  }
}

inline choose() {
  d_step {
    /* No later ballot can see the last one's acceptances, so they need no steps of their own. */
    QUORUM(acks[chosen + 1], chosen + 1) || (b == BALLOTS && chosen + 1 < next) ->
    chosen++;
    if
    :: chosen <= applied -> assert(log[chosen] == value[chosen])  /* agreement */
    :: else ->
       applied++;
       log[applied] = value[chosen];
       expired = expired || log[applied] == EXPIRE;
       removed_from = (log[applied] == REMOVE -> applied + WINDOW : removed_from);
       for (n : 0 .. NODES - 1) { node[n].ballot[applied] = 0; node[n].value[applied] = 0 }
    fi;
    acks[chosen] = 0;
    value[chosen] = 0;
#ifndef ONLY_REMOVAL
    assert(!(renewed && expired));  /* the lock has two holders */
#endif
#ifndef ONLY_LEASE
    assert(!(refused && removed_from != 255));  /* a refused removal is made */
#endif
  }
}

active [BALLOTS] proctype leader() {
  byte b = _pid + 1;
  /* The run begins with the first leader elected and recovered. */
  byte promisers = (b == 1 -> 3 : 0), fence_end = (b == 1 -> 0 : 255);
  byte chosen, next = 1, open_max;
  byte best[SLOTS + 2], acks[SLOTS + 3];
  mtype value[SLOTS + 2];
end:
  do
  :: promise(0) :: promise(1) :: promise(2)
  :: recover()
  :: propose(EXPIRE, !renewed)  /* a renewal outlasts the run */
  :: propose(REMOVE, !refused)
  :: accept(0, chosen + 1) :: accept(1, chosen + 1) :: accept(2, chosen + 1)
  :: accept(0, chosen + 2) :: accept(1, chosen + 2) :: accept(2, chosen + 2)
  :: choose()
  :: d_step { MAY_ANSWER && HAS(requested, EXPIRE) && !expired && !IN_FLIGHT(EXPIRE) -> renewed = true }
  :: d_step { MAY_ANSWER && HAS(requested, REMOVE) && removed_from == 255 && !IN_FLIGHT(REMOVE) -> refused = true }
  od
}
