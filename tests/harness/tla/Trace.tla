------------------------------- MODULE Trace -------------------------------
(* Replays the runs that recorder.py has recorded as behaviours of the unchanged raft.tla.

   A trace is a sequence of events. An event either takes an action, or compares the state of a real member with that
   of the specification. If the action is not enabled, or the comparison fails, the trace can't go on and is rejected.

   The property Refines lets TLC confirm that each step is one of raft.tla's own Next, or one of the three additions
   below. So a mistake in the choice of steps can get a correct run rejected, but it can't reach a state that these
   actions forbid. recorder.py says which steps stand for what raft.tla lacks, such as pre-votes and snapshots. *)
EXTENDS raft, Json

Traces == JsonDeserialize("traces.json")

VARIABLE run        \* The number of the trace.
VARIABLE position   \* The number of its next event.
VARIABLE steps      \* How many steps have been taken. Receiving a message may take several.
VARIABLE wire       \* The messages under way, by the recorder's ids.
VARIABLE committed  \* The longest log that a leader of the specification has committed.

event == Traces[run][position]

-----------------------------------------------------------------------------
(* The three additions to raft.tla. None of them changes a term, a role, a log, a matchIndex or a commitIndex. *)

(* A leader sends entries before the earlier ones are acknowledged, and skips back by whole terms. In raft.tla,
   nextIndex moves only with a response.

   This hides no violation: nextIndex only selects which entry of the leader's own log AppendEntries sends. The
   follower checks the request as usual, and only matchIndex counts for a commit. *)
SetNextIndex(i, j, index) ==
    /\ state[i] = Leader
    /\ index \in 1..Len(log[i])
    /\ nextIndex' = [nextIndex EXCEPT ![i][j] = index]
    /\ UNCHANGED <<messages, serverVars, candidateVars, matchIndex, elections, logVars>>

(* A leader sends a request without entries for any index of its log. raft.tla does that only for the last index.

   This hides no violation: the message is that of AppendEntries, without its entry. raft.tla's own handler receives
   it, changes no log, and acknowledges the index only if the two logs match there. *)
Heartbeat(i, j, prev) ==
    /\ i /= j
    /\ state[i] = Leader
    /\ prev \in 0..Len(log[i])
    /\ Send([mtype         |-> AppendEntriesRequest,
             mterm         |-> currentTerm[i],
             mprevLogIndex |-> prev,
             mprevLogTerm  |-> IF prev > 0 THEN log[i][prev].term ELSE 0,
             mentries      |-> <<>>,
             mlog          |-> log[i],
             mcommitIndex  |-> Min({commitIndex[i], prev}),
             msource       |-> i,
             mdest         |-> j])
    /\ UNCHANGED <<serverVars, candidateVars, leaderVars, logVars>>

(* A member that may not vote yet, because no configuration names its data directory, records a vote for the leader
   that it follows.

   This hides no violation: it replaces no vote and sends no message, and that leader has won the term already. Its
   only effect is that the member refuses all other candidates of the term: a request from that leader is still judged
   by raft.tla's handler, which treats Nil in the same way. *)
VoteForLeader(i, j) ==
    /\ votedFor[i] = Nil
    /\ \E election \in elections : election.eterm = currentTerm[i] /\ election.eleader = j
    /\ votedFor' = [votedFor EXCEPT ![i] = j]
    /\ UNCHANGED <<messages, currentTerm, state, candidateVars, leaderVars, logVars>>

Addition ==
    \/ event.kind = "next index" /\ SetNextIndex(event.member, event.peer, event.index)
    \/ event.kind = "heartbeat" /\ Heartbeat(event.member, event.peer, event.fields.mprevLogIndex)
    \/ event.kind = "vote for leader" /\ VoteForLeader(event.member, event.peer)

Refines == [][Addition \/ Next]_vars

ElectionSafety == \A a, b \in elections : a.eterm = b.eterm => a.eleader = b.eleader

-----------------------------------------------------------------------------
(* Comparisons with the real members. *)

IsPrefix(a, b) == Len(a) <= Len(b) /\ a = SubSeq(b, 1, Len(a))

HasFields(message, fields) == \A name \in DOMAIN fields : message[name] = fields[name]

(* In raft.tla, a restart or a late request lowers a member's commit index. A real member stores its index, and ignores
   a lower one. So all that it has committed is compared with what the specification's leaders have committed. *)
HasCommitted(i, index) == index <= Len(log[i]) /\ IsPrefix(SubSeq(log[i], 1, index), committed)

HasState(i, real) ==
    /\ currentTerm[i] = real.term
    /\ state[i] = real.role
    /\ votedFor[i] = real.vote
    /\ Len(log[i]) = real.compacted + Len(real.entries)
    /\ LastTerm(SubSeq(log[i], 1, real.compacted)) = real.compactedTerm
    /\ SubSeq(log[i], real.compacted + 1, Len(log[i])) = real.entries
    /\ HasCommitted(i, real.commit)

-----------------------------------------------------------------------------
(* The events. *)

Copies(message, bag) == IF message \in DOMAIN bag THEN bag[message] ELSE 0
NewMessage == CHOOSE message \in DOMAIN messages' : messages'[message] > Copies(message, messages)
WireWithout(id) == [other \in DOMAIN wire \ {id} |-> wire[other]]

History == allLogs' = allLogs \cup {log[i] : i \in Server}  \* As in Next.
Done == position' = position + 1

(* "= TRUE" makes TLC evaluate a formula, instead of exploring each of its disjuncts as a step. *)
Check(holds) == holds = TRUE /\ Done /\ UNCHANGED <<vars, wire, committed>>

Take(action) == action /\ History /\ Done /\ UNCHANGED <<wire, committed>>

SendRequest(action) ==
    /\ action /\ History /\ Done /\ UNCHANGED committed
    /\ wire' = (event.id :> NewMessage) @@ wire
    /\ HasFields(wire'[event.id], event.fields) = TRUE

(* A late response lowers matchIndex in raft.tla. The real leader ignores it, which is the same as losing it. *)
IsOvertaken(message) ==
    /\ message.mtype = AppendEntriesResponse
    /\ message.msuccess
    /\ message.mterm = currentTerm[message.mdest]
    /\ message.mmatchIndex < matchIndex[message.mdest][message.msource]

(* raft.tla takes one step for a new term, one for each entry that it deletes, and so on. The event is repeated until
   a step consumes the message. *)
ReceiveMessage ==
    LET message == wire[event.id]
        rest == IF event.arrivesAgain THEN wire ELSE WireWithout(event.id)
    IN /\ IF IsOvertaken(message) THEN DropMessage(message) ELSE Receive(message)
       /\ History /\ UNCHANGED committed
       /\ IF Copies(message, messages') = Copies(message, messages) THEN UNCHANGED <<position, wire>>
          ELSE IF message.mtype \in {RequestVoteResponse, AppendEntriesResponse} THEN Done /\ wire' = rest
          ELSE /\ Done
               /\ wire' = (event.response :> NewMessage) @@ rest
               /\ HasFields(wire'[event.response], event.fields) = TRUE

(* A real leader may commit later than raft.tla, for example while it waits for a lease to end, but never earlier. *)
Commit(i) ==
    /\ AdvanceCommitIndex(i) /\ History /\ Done /\ UNCHANGED wire
    /\ commitIndex'[i] >= event.index
    /\ LET entries == SubSeq(log[i], 1, commitIndex'[i])
       IN IF IsPrefix(entries, committed) THEN UNCHANGED committed
          ELSE IsPrefix(committed, entries) /\ committed' = entries

Step ==
    LET kind == event.kind
        i == event.member
    IN CASE kind \in {"restart", "step down"} -> Take(Restart(i))
         [] kind = "timeout"         -> Take(Timeout(i))
         [] kind = "learn term"      -> Take((\E j \in Server : currentTerm[j] > currentTerm[i]) = TRUE /\ Timeout(i))
         [] kind = "become leader"   -> Take(BecomeLeader(i))
         [] kind = "append"          -> Take(ClientRequest(i, event.value))
         [] kind = "commit"          -> Commit(i)
         [] kind = "next index"      -> Take(SetNextIndex(i, event.peer, event.index))
         [] kind = "vote for leader" -> Take(VoteForLeader(i, event.peer))
         [] kind = "request vote"    -> SendRequest(RequestVote(i, event.peer))
         [] kind = "send entry"      -> SendRequest(AppendEntries(i, event.peer))
         [] kind = "heartbeat"       -> SendRequest(Heartbeat(i, event.peer, event.fields.mprevLogIndex))
         [] kind = "receive"         -> ReceiveMessage
         [] kind = "duplicate"       -> Take(DuplicateMessage(wire[event.id]))
         [] kind = "drop"            -> /\ DropMessage(wire[event.id]) /\ History /\ Done /\ UNCHANGED committed
                                        /\ wire' = WireWithout(event.id)
         [] kind = "state"           -> Check(HasState(i, event))
         \* A real leader may know of fewer matching entries than raft.tla, but never of more.
         [] kind = "match"           -> Check(event.index <= matchIndex[i][event.peer])
         [] kind = "has committed"   -> Check(HasCommitted(i, event.index))
         [] kind = "apply"           -> Check(event.index <= Len(committed) /\ committed[event.index] = event.entry)
         \* The member has granted a vote or acknowledged entries, although raft.tla has handled no request.
         [] kind = "unfounded response" -> FALSE

-----------------------------------------------------------------------------
(* Each trace is one behaviour. TLC's register with the trace's number holds the position that it has reached. *)

TraceInit ==
    /\ Init
    /\ run \in 1..Len(Traces)
    /\ position = 1 /\ steps = 0 /\ wire = <<>> /\ committed = <<>>
    /\ TLCSet(run, 1)

TraceNext ==
    /\ position <= Len(Traces[run])
    /\ Step
    /\ steps' = steps + 1 /\ UNCHANGED run
    /\ TLCSet(run, position')

TraceSpec == TraceInit /\ [][TraceNext]_<<vars, run, position, steps, wire, committed>>

(* A state has at most one successor, so these identify it, and TLC need not hash the rest. *)
View == <<run, steps>>

Report == \A number \in 1..Len(Traces) : PrintT(<<"REPLAYED", number, TLCGet(number) - 1>>)
=============================================================================
