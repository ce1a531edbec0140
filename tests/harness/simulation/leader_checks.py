"""Checks elections, commits and leases after each round of a member."""

from raftkv.core.raft.configuration import decode_configuration
from raftkv.core.raft.log import Log
from raftkv.core.raft.member import Leader
from raftkv.core.raft.tracker.lease import LeaderLease
from raftkv.core.raft.types import Configuration, Entry, EntryKind, LogPosition
from raftkv.core.replica.replica import Replica
from tests.harness.simulation.calls import describe_entry
from tests.harness.simulation.observed_members import ObservedMembers, View, is_majority, last_of
from tests.harness.simulation.world import Violation


class LeaderChecks(ObservedMembers):
    # ---- processes ---------------------------------------------------------------------------------------------

    def started(self, member: int, replica: Replica) -> None:
        """A new process has started."""
        view = self._views[member]
        view.replica, view.has_run = replica, True
        view.term, view.commit_index = replica.raft.current_term, replica.raft.committed_index
        view.applied_index, view.leads_term = replica.machine.applied_index, 0
        view.matches, view.lease = {}, None

    def ended(self, member: int) -> None:
        """The process has ended."""
        self._views[member].replica = None

    def after_round(self, member: int) -> None:
        """Check what a round may have changed."""
        view = self._views[member]
        assert view.replica is not None
        raft = view.replica.raft
        if raft.current_term < view.term:
            raise Violation(f"n{member} goes back from term {view.term} to {raft.current_term}")
        view.term = raft.current_term
        if raft.has_lost_directory and view.stored_index is None:
            view.stored_index = len(view.durable)
        if isinstance(raft.role, Leader):
            view.matches = {peer: match for peer, match in view.matches.items() if peer in raft.role.progress}
            self._check_leader(member, view, raft.role)
        if raft.committed_index != view.commit_index:
            self._check_commit(member, view, view.replica)
        if raft.lease is not view.lease:
            view.lease = raft.lease
            if view.lease is not None and (member, view.lease.term) in self._released:
                raise Violation(f"n{member} has let go of term {view.lease.term}, and holds a lease in it again")
            if view.lease is not None and self._trusts_clocks:
                self._check_lease(member, view)

    def acknowledging(self, member: int, index: int) -> None:
        """The member tells a client that the entry is applied."""
        if index in self.unstored:
            raise Violation(f"n{member} acknowledges entry {index}, which no majority with directories had stored")

    def _check_leader(self, member: int, view: View, role: Leader) -> None:
        if view.leads_term != view.term:
            self._check_election(member, view)
        if view.hard_state.term != view.term or view.hard_state.voted_for != member:
            raise Violation(f"n{member} leads term {view.term}, but its own vote is not durable: {view.hard_state}")
        for peer, progress in role.progress.items():
            match = progress.match_index
            if match == view.matches.get(peer, 0) or peer in role.removed:
                continue  # a removed member does not count, and may have lost its disk
            view.matches[peer] = match
            if not match:
                continue
            assert view.replica is not None
            meant = self._meant(view.replica.raft.configuration, peer)
            responding = self._with_disk(peer, progress.incarnation)
            if not progress.is_trusted or (
                responding.is_lost and not view.replica.raft.configuration.incarnation_of(peer)
            ):
                meant = responding
            if meant.hard_state.term != view.term:
                continue  # a later leader may have replaced what it acknowledged
            if not meant.has_had(LogPosition(self._term(view.replica.raft.log, match), match)):
                raise Violation(
                    f"n{member} counts on n{peer} for entry {match}, but that is not in n{peer}'s durable log"
                )

    def _term(self, log: Log, index: int) -> int:
        return log.term(index) if index >= log.previous.index else self.committed[index - 1].term

    def _check_election(self, member: int, view: View) -> None:
        leader = self._leaders.setdefault(view.term, member)
        if leader != member:
            raise Violation(f"n{leader} and n{member} both lead term {view.term} (Election Safety)")
        view.leads_term, view.matches = view.term, {}
        self._world.count("elections", "won")
        self._vote(member, view.term, member)
        assert view.replica is not None
        log, configuration = view.replica.raft.log, view.replica.raft.configuration
        voters = configuration.voters
        granted = {
            voter
            for voter, meant in self._with_votes(configuration).items()
            if self._votes.get((voter, meant.disk, view.term)) == member
        }
        if not is_majority(voters, granted):
            raise Violation(f"n{member} leads term {view.term} by the votes of {granted} among {set(voters)}")
        # A delayed vote can elect a leader after a later term has committed entries. It need not have those (Figure 3).
        required = [entry for entry in self.committed if self.committed_in.get(entry.index, entry.term) <= view.term]
        if required and not log.holds(required[-1].position):
            last = describe_entry(required[-1])
            raise Violation(
                f"n{member} leads term {view.term} without the committed entry {last} (Leader Completeness)"
            )
        self.elected(member)

    def _vote(self, voter: int, term: int, candidate: int) -> None:
        view = self._views[voter]
        is_new = (voter, view.disk, term) not in self._votes or term > view.hard_state.term
        earlier = self._votes.setdefault((voter, view.disk, term), candidate)
        if view.is_excused and any(
            earlier != candidate
            or (is_new and (term < before.term or self._world.now < before.promised_until))
            or (is_new and last_of(self._views[candidate].durable) < last_of(before.log))
            for before in view.forgotten
        ):
            self.broke_promise(f"n{voter} votes for n{candidate} in term {term}")
        elif earlier != candidate and not any(term <= before.term for before in view.forgotten):
            raise Violation(f"n{voter} votes for n{earlier} and for n{candidate} in term {term}")

    def _check_commit(self, member: int, view: View, replica: Replica) -> None:
        log, index = replica.raft.log, replica.raft.committed_index
        if index < view.commit_index:
            raise Violation(f"n{member}'s commit index goes back from {view.commit_index} to {index}")
        view.commit_index = index
        if index > len(self.committed):
            term = log.term(index)
            configurations = self._configurations_at_commit(replica)
            holders = [self._holders_of(LogPosition(term, index), configuration) for configuration in configurations]
            if not any(is_majority(c.voters, held_by) for c, held_by in zip(configurations, holders, strict=True)):
                raise Violation(f"n{member} commits entry {index}, which is durable only on {holders[0] or 'nobody'}")
            self._check_later_leaders(member, replica, LogPosition(term, index))
            if isinstance(replica.raft.role, Leader) and self._trusts_clocks:
                self._check_no_older_lease(member, view)
            for entry in log.entries(len(self.committed) + 1, index, 1 << 60):
                self.committed.append(entry)
                self.committed_in[entry.index] = replica.raft.current_term
                if not any(self._is_stored(entry, configuration) for configuration in configurations):
                    self._world.count("storage", "entries committed thanks to a deleted directory")
                    self.unstored.add(entry.index)
                self._check_configuration(entry)
        if log.term(index) != self.committed[index - 1].term:
            ours = describe_entry(log.entries(index, index, 0)[0])
            theirs = describe_entry(self.committed[index - 1])
            raise Violation(f"n{member} commits {ours}, but another has committed {theirs}")

    def _is_stored(self, entry: Entry, configuration: Configuration) -> bool:
        """Whether a majority remains without the voters that have got the entry after they had noticed a deletion."""
        views = self._with_votes(configuration)
        late = {id for id, view in views.items() if view.stored_index is not None and view.stored_index < entry.index}
        return not late or is_majority(configuration.voters, {*self._holders_of(entry.position, configuration)} - late)

    def _configurations_at_commit(self, replica: Replica) -> list[Configuration]:
        """The configurations whose majority can have committed what this replica commits. For a leader, that is the
        present one, or the previous one if a change has begun since. A follower has learned it from a leader that may
        be gone."""
        own = replica.raft.log.configurations
        configurations = [own.latest, own.previous]
        if not isinstance(replica.raft.role, Leader):
            configurations += [self.configuration, *self._uncommitted()]
        return configurations

    def _check_configuration(self, entry: Entry) -> None:
        """Each committed configuration differs from the previous one by one vote at most (dissertation, 4.1)."""
        if entry.kind is not EntryKind.CONFIGURATION:
            return
        before, self.configuration = self.configuration, decode_configuration(entry.payload)
        changed = before.voters ^ self.configuration.voters
        if len(changed) > 1:
            raise Violation(f"the votes of {set(changed)} change at once, with {describe_entry(entry)}")
        self._world.count("membership", "changes committed")
        for member, view in self._views.items():
            if self.configuration.is_vacant(member) and view.is_excused:
                view.is_excused = False
                self._world.count("repairs", "rollbacks that a leader has noticed")
            elif before.is_vacant(member) and not self.configuration.is_vacant(member):
                self._world.count("repairs", "vacant votes given to a disk")
        if changed - before.voters:
            self._world.count("membership", "promotions")

    def _check_later_leaders(self, member: int, replica: Replica, position: LogPosition) -> None:
        """Leader Completeness, for leaders that were elected before the entry was known to be committed."""
        for other, view in self._views.items():
            raft = view.replica.raft if view.replica is not None else None
            if raft is None or not isinstance(raft.role, Leader) or raft.current_term <= replica.raft.current_term:
                continue
            if not raft.log.holds(position):
                raise Violation(
                    f"n{member} commits entry {position.index} of term {position.term}, which n{other}, the leader of "
                    f"term {raft.current_term}, does not have (Leader Completeness)"
                )

    # ---- leases ------------------------------------------------------------------------------------------------------

    def _holders(self) -> list[tuple[int, LeaderLease]]:
        """The members that could serve reads under a lease now, including paused ones."""
        found = []
        for member, view in self._views.items():
            if view.replica is None:
                continue
            lease = view.replica.raft.lease
            if lease is not None and lease.is_valid(view.clock.read(), view.replica.wall_time()):
                found.append((member, lease))
        return found

    def _check_lease(self, member: int, view: View) -> None:
        assert view.lease is not None
        assert view.replica is not None
        if not view.lease.is_valid(view.clock.read(), view.replica.wall_time()):
            return
        for other, lease in self._holders():
            if other != member:
                raise Violation(
                    f"n{member} holds a valid lease of term {view.lease.term}, and n{other} one of term {lease.term}"
                )

    def _check_no_older_lease(self, member: int, view: View) -> None:
        for other, lease in self._holders():
            if lease.term < view.term:
                raise Violation(
                    f"n{member} commits in term {view.term} inside the lease of n{other}, term {lease.term}"
                )
