"""The path of a request from an API to the replica, and back. It has two policies:

* *Leader only* (leader_only.py), for the native API. A member that does not lead refuses the request, and the client
  repeats it at the leader. A stream's writes are applied in order, and a budget limits the waiting requests.
* *Any member* (proposer.py), for etcd's API and the member's own requests. A follower forwards the request
  (forwarding.py), and it times out. Its service has checked it, and auth/authorize.py has authorized it.

A native write takes these steps, which `LeaderOnly.write` lists from top to bottom:

1. Order: write_order.py refuses the batch if it might overtake an earlier one.
2. Check and authorize: checks.py removes the operations that must not be proposed.
3. Reserve: a waiter takes the request's memory from the budget.
4. Propose: `Proposer.propose` queues the entry, as it does for the other policy. An expensive batch first waits for
   its turn (costly_batches.py).
5. Run: `Proposer.run_round` passes all that the event loop has queued to the replica (node/rounds.py).
6. Respond: once the entry is applied, the waiter releases the memory, and passes the results to the API.

A read skips step 1, and its step 4 is `Proposer.linearize`, which every linearizable read passes at the leader. Without
a lease, the read waits there for a quorum's confirmation.
"""
