"""The procedures of etcd's operations guide, each with etcd 3.5 and with `raftkv-etcd`."""

import json
import re
import shutil
import sys
import urllib.request

import grpc
import pytest

from raftkv import Client
from raftkv.tools.doctor.diagnosis import diagnose
from tests.support.certificates import Authority
from tests.support.etcd_program import ETCD_35, Machine, needs_etcd_35
from tests.support.long_tests import long_test
from tests.support.processes import free_addresses, wait_until
from tests.support.releases import program_of

pytestmark = [long_test, needs_etcd_35]

REMOVED = "the member has been permanently removed from the cluster"
NEEDS_TLS = "refuses members without TLS from now on"


class Member:
    def __init__(self, site, name):
        self.site, self.name = site, name
        self.client, self.peer = (f"http://{address}" for address in free_addresses(2))
        self.directory = site.machine.directory / name
        self.program = None

    def start(self, cluster, *flags):
        self.program = self.site.machine.start(
            *(self.site.etcd, f"--name={self.name}", f"--data-dir={self.directory}", listed(cluster)),
            *(f"--listen-client-urls={self.client}", f"--advertise-client-urls={self.client}"),
            *(f"--listen-peer-urls={self.peer}", f"--initial-advertise-peer-urls={self.peer}", *flags),
        )
        return self

    def join(self, cluster, *flags):
        return self.start(cluster, "--initial-cluster-state=existing", *flags)

    def stop(self):
        self.program.process.terminate()
        self.exits()

    def exits(self):
        self.program.process.wait(60)
        return self.program.output

    def wipe(self):
        shutil.rmtree(self.directory / "member")

    def attempt(self, *words):
        """Returns whether etcdctl has succeeded, and its output."""
        command = ETCD_35 / "etcdctl", f"--endpoints={self.client}", *words
        program = self.site.machine.start(*command, ETCDCTL_COMMAND_TIMEOUT="10s")
        return program.process.wait(90) == 0, program.output

    def ctl(self, *words):
        """Repeats the command until it succeeds: etcd refuses changes of the membership for 5 s after each start."""

        def attempt():
            assert self.program.process.poll() is None, self.program.output
            is_done, output = self.attempt(*words)
            return is_done and [output]

        return wait_until(attempt, f"etcdctl {words} at {self.name}")[0]

    def refuses(self, reason, *words):
        def is_refused():
            is_done, output = self.attempt(*words)
            assert not is_done, output
            return reason in output

        wait_until(is_refused, reason)

    def get(self, key, *options):
        return self.ctl("get", key, "--print-value-only", *options).splitlines()[-1:]

    def members(self):
        return json.loads(self.ctl("member", "list", "-w", "json").splitlines()[-1])["members"]

    def entry_of(self, other):
        return next(each for each in self.members() if each["peerURLs"] == [other.peer])

    def id_of(self, other):
        return f"{self.entry_of(other)['ID']:x}"

    def add(self, other, *options):
        added = self.ctl("member", "add", other.name, f"--peer-urls={other.peer}", *options)
        return re.search(r"Member +(\w+) added", added)[1]


def listed(cluster):
    return "--initial-cluster=" + ",".join(f"{each.name}={each.peer}" for each in cluster)


class Site:
    def __init__(self, machine, is_raftkv):
        self.machine, self.is_raftkv = machine, is_raftkv
        self.etcd = machine.etcd if is_raftkv else ETCD_35 / "etcd"

    def cluster(self, names):
        """Running members, which have `key`."""
        members = [Member(self, name) for name in names]
        for each in members:
            each.start(members)
        members[0].ctl("put", "key", "value")
        assert [each.get("key") for each in members] == [["value"]] * len(members)
        return members

    def restore(self, member, *flags):
        member.directory.rename(member.directory.with_suffix(".old"))
        self.machine.run(
            ETCD_35 / "etcdutl", "snapshot", "restore", "saved.db", f"--data-dir={member.directory}", *flags
        )


@pytest.fixture(params=["etcd", "raftkv"])
def site(request, tmp_path):
    with Machine(tmp_path) as machine:
        yield Site(machine, request.param == "raftkv")


def test_replace_a_failed_member(site):
    a, b, c = cluster = site.cluster("abc")
    old = a.id_of(c)
    c.program.kill()
    a.ctl("member", "remove", old)
    a.add(c)
    assert REMOVED in c.join(cluster).exits()
    (c.directory / "installers-file").touch()
    c.wipe()
    assert c.join(cluster).get("key") == ["value"]
    assert (new := a.id_of(c)) != old
    if site.is_raftkv:  # etcd has these only after a failure or a probe
        with urllib.request.urlopen(f"{a.client}/metrics", timeout=60) as page:
            assert set(re.findall(r'sent_failures_total{To="(\w+)"', page.read().decode())) - {old} == {a.id_of(b), new}
    b.stop()
    c.ctl("put", "key", "with the vote of c")


def test_removed_member_exits(site):
    a, b = site.cluster("ab")
    a.ctl("member", "remove", a.id_of(b))
    assert REMOVED in b.exits()
    assert b.program.process.returncode == 0
    a.ctl("put", "key", "alone")


def test_add_a_learner_and_promote_it(site):
    [a], b, c = site.cluster("a"), Member(site, "b"), Member(site, "c")
    id = a.add(b, "--learner")
    a.refuses("in sync with leader", "member", "promote", id)
    a.refuses("too many learner", "member", "add", "c", f"--peer-urls={c.peer}", "--learner")
    assert b.join([a, b]).get("key", "--consistency=s") == ["value"]
    assert json.loads(b.ctl("endpoint", "status", "-w", "json"))[0]["Status"]["isLearner"]
    for each in b, a:
        each.stop()
    a.start([a]).ctl("put", "key", "without b")
    assert a.entry_of(b)["isLearner"]
    b.join([a, b])
    a.ctl("member", "promote", id)
    a.refuses("can only promote a learner member\n", "member", "promote", id)
    assert "isLearner" not in a.entry_of(b)
    b.ctl("put", "key", "with b")

    # A follower passes both changes on to the leader.
    id = b.add(c, "--learner")
    assert c.join([a, b, c]).get("key", "--consistency=s") == ["with b"]
    assert b.entry_of(c)["isLearner"]
    b.ctl("member", "promote", id)
    a.stop()
    c.ctl("put", "key", "with the vote of c")


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_upgrade_with_all_members_stopped_moves_the_files(site):
    old = program_of("9add7d6282dd", site.machine.directory / "release").with_name("raftkv-etcd")
    old.write_text(f"#!{sys.executable}\nfrom raftkv.cli.etcd.main import main\nraise SystemExit(main())\n")
    old.chmod(0o700)
    site.etcd = old
    (a, b, c), d = site.cluster("abc"), Member(site, "d")
    site.etcd = site.machine.etcd
    for each in a, b, c:
        each.stop()
    assert (a.directory / "identity").exists()
    for each in a, b:
        each.start([a, b, c], "--strict-reconfig-check=false")
    assert a.get("key") == ["value"]
    c.start([a, b, c])
    assert [each.get("key") for each in (a, b, c)] == [["value"]] * 3
    assert [path.name for path in a.directory.iterdir()] == ["member"]
    b.add(d, "--learner")
    assert d.join([a, b, c, d]).get("key", "--consistency=s") == ["value"]
    assert c.entry_of(d)["isLearner"]


def test_changes_that_endanger_the_quorum_are_refused(site):
    (a, b, c), d, e = site.cluster("abc"), Member(site, "d"), Member(site, "e")
    unstarted = a.add(d)
    assert "isLearner" not in a.entry_of(d)
    a.refuses("unhealthy cluster", "member", "add", "e", f"--peer-urls={e.peer}")
    a.ctl("member", "remove", unstarted)
    down = a.id_of(c)
    c.stop()
    a.refuses("unhealthy cluster", "member", "add", "d", f"--peer-urls={d.peer}", "--learner")
    a.refuses("unhealthy cluster", "member", "remove", a.id_of(b))
    a.ctl("member", "remove", down)
    a.add(d)
    a.refuses("not enough started members", "member", "add", "e", f"--peer-urls={e.peer}")
    a.refuses("not enough started members", "member", "remove", a.id_of(b))


def test_recovery_after_the_loss_of_a_majority(site):
    a, b, c = cluster = site.cluster("abc")
    id = a.id_of(b)
    for each in cluster:
        each.program.kill()
    assert b.start(cluster, "--force-new-cluster").get("key") == ["value"]
    assert [f"{each['ID']:x}" for each in b.members()] == [id]
    b.stop()
    b.start(cluster).ctl("put", "key", "later")
    b.add(c)
    if site.is_raftkv:  # etcd runs on, and never joins
        assert "belongs to another cluster" in c.join([b, c]).exits()
    c.wipe()
    assert c.join([b, c]).get("key") == ["later"]


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_old_members_exit_beside_a_forced_one_with_tls_and_users_and_return_without_their_data(site):
    a, b, c = cluster = [Member(site, name) for name in "abc"]
    authority = Authority(site.machine.directory)
    files = authority.issue("member")
    tls = f"--peer-cert-file={files.cert}", f"--peer-key-file={files.key}", f"--peer-trusted-ca-file={authority.ca}"
    tls += ("--peer-client-cert-auth",)
    for each in cluster:
        each.peer = each.peer.replace("http:", "https:")
    for each in cluster:
        each.start(cluster, *tls)
    for words in ("put key value", "user add root:secret", "user grant-role root root", "auth enable"):
        a.ctl(*words.split())
    site.machine.environment["ETCDCTL_USER"] = "root:secret"
    assert [each.get("key") for each in cluster] == [["value"]] * 3
    for each in cluster:
        each.program.kill()
    a.start(cluster, *tls, "--force-new-cluster").ctl("put", "key", "forced")
    for each in [b.start(cluster, *tls), c.start(cluster, *tls)]:
        assert "gives way to cluster" in each.exits()
    b.wipe()
    a.add(b)
    assert b.join([a, b], *tls).get("key") == ["forced"]


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_force_new_cluster_that_is_left_in_the_unit_keeps_the_members(site):
    [a], b = site.cluster("a"), Member(site, "b")
    a.stop()
    a.start([a], "--force-new-cluster").add(b)
    b.join([a, b]).ctl("put", "key", "later")
    a.stop()
    assert a.start([a], "--force-new-cluster").get("key") == ["later"]
    assert len(a.members()) == 2
    assert "ignores --force-new-cluster" in a.program.output

    for each in a, b:
        each.program.kill()
    a.start([a], "--force-new-cluster")
    a.ctl("endpoint", "status")
    with Client([a.client.removeprefix("http://")], 60) as client:
        findings = {each.name: each for each in diagnose(client).findings}
    confirmation = a.directory / "member/forced"
    assert "no_majority" in findings
    assert f"delete {confirmation}" in findings["force_ignored"].mend
    a.stop()
    confirmation.unlink()
    assert a.start([a], "--force-new-cluster").get("key") == ["later"]
    assert len(a.members()) == 1


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_force_new_cluster_beside_a_majority_is_refused_and_then_ignored(site):
    a, *_ = cluster = site.cluster("abc")
    a.stop()
    assert "has a majority without this member" in a.start(cluster, "--force-new-cluster").exits()
    assert len(a.start(cluster, "--force-new-cluster").members()) == 3


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_forced_cluster_needs_tls_although_a_lost_member_had_http(site):
    a, b = cluster = [Member(site, name) for name in "ab"]
    a.peer = a.peer.replace("http:", "https:")
    a.start(cluster, "--peer-auto-tls")
    b.start(cluster).ctl("put", "key", "value")
    assert a.get("key") == ["value"]
    assert NEEDS_TLS not in a.program.output
    for each in cluster:
        each.program.kill()
    assert a.start(cluster, "--peer-auto-tls", "--force-new-cluster").get("key") == ["value"]
    wait_until(lambda: NEEDS_TLS in a.program.output, "it needs TLS")
    with grpc.insecure_channel(a.peer.removeprefix("https://")) as plain, pytest.raises(grpc.RpcError):
        plain.unary_unary("/RaftNode/Status")(b"", timeout=60)


def test_restore_each_member(site):
    a, b, c = cluster = site.cluster("abc")
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        a.ctl(*words.split())
    site.machine.environment["ETCDCTL_USER"] = "root:secret"
    a.ctl("snapshot", "save", "saved.db")
    a.ctl("put", "key", "after the snapshot")
    for each in cluster:
        each.program.kill()
        own = f"--name={each.name}", f"--initial-advertise-peer-urls={each.peer}"
        site.restore(each, *own, listed(cluster), "--initial-cluster-token=restored")
    for each in a, b:
        each.start(cluster)
    assert b.get("key") == ["value"]
    b.ctl("put", "key", "new")
    assert c.start(cluster).get("key") == ["new"]
    a.stop()
    c.ctl("put", "key", "with the vote of c")


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_same_restore_twice_machine_by_machine_is_not_undone(site):
    a, *_ = cluster = site.cluster("abc")
    a.ctl("snapshot", "save", "saved.db")

    def restore(member):
        member.program.kill()
        shutil.rmtree(member.directory.with_suffix(".old"), ignore_errors=True)
        site.restore(member, f"--name={member.name}", f"--initial-advertise-peer-urls={member.peer}", listed(cluster))

    for each in cluster:
        restore(each)
    for each in cluster:
        each.start(cluster)
    a.ctl("put", "key", "to be undone")
    assert [each.get("key") for each in cluster] == [["to be undone"]] * 3
    restore(a)
    a.start(cluster)
    wait_until(lambda: "comes from another restore" in a.program.output, "it refuses the first restore's leader")
    for each in cluster[1:]:
        restore(each)
        each.start(cluster)
    assert [each.get("key") for each in cluster] == [["value"]] * 3


def test_restore_one_member_with_a_higher_revision(site):
    [a] = site.cluster("a")
    a.ctl("snapshot", "save", "saved.db")
    a.stop()
    site.restore(a, "--bump-revision=1000", "--mark-compacted")
    assert a.start([a]).get("key") == ["value"]
    assert json.loads(a.ctl("put", "key", "new", "-w", "json"))["header"]["revision"] == 1003
    a.stop()
    assert a.start([a]).get("key") == ["new"]


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_neither_program_starts_where_the_other_has_run(site):
    [a] = site.cluster("a")
    a.ctl("snapshot", "save", "saved.db")
    a.stop()
    site.etcd = ETCD_35 / "etcd"
    assert "failed to open database" in a.start([a]).exits()
    site.restore(a)
    a.start([a]).ctl("put", "key", "only in etcd's log")
    a.program.kill()
    site.etcd = site.machine.etcd
    assert "holds etcd's data, which are left untouched" in a.start([a]).exits()


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
@pytest.mark.parametrize("program", [ETCD_35 / "etcd", ETCD_35.with_name("etcd")], ids=["3.5", "3.4"])
def test_directory_of_a_stopped_etcd_is_imported_unless_its_log_has_more(site, program):
    site.etcd = program
    [a] = site.cluster("a")
    a.stop()
    a.start([a]).get("key")
    a.stop()
    shutil.copytree(a.directory, killed := a.directory.with_name("killed"))
    site.etcd = site.machine.etcd
    for command in re.findall(r"`((?:mv|raftkv) .*?)`", a.start([a]).exits()):
        assert "missing" not in site.machine.run("sh", "-c", command)
    assert a.start([a]).get("key") == ["value"]
    a.stop()

    site.etcd, a.directory = program, killed
    database = (killed / "member/snap/db").read_bytes()
    a.start([a]).ctl("put", "key", "only in etcd's log")
    restore = "raftkv", "restore", killed, "--name=a", "--data-dir=new"
    with pytest.raises(AssertionError, match="is in use; stop etcd"):
        site.machine.run(*restore)
    a.program.kill()
    (killed / "member/snap/db").write_bytes(database)
    with pytest.raises(AssertionError, match="may have writes that etcd's database lacks"):
        site.machine.run(*restore)


@pytest.mark.parametrize("site", ["raftkv"], indirect=True)
def test_full_store_raises_an_alarm_until_it_is_disarmed(site):
    a, b, c = cluster = [Member(site, name) for name in "abc"]
    for each in cluster:
        each.start(cluster, "--quota-backend-bytes=500000")
    for each in cluster:  # some of them are followers
        each.ctl("put", "small", "value")
        assert any("space exceeded" in each.attempt("put", f"k{n}", "x" * 100_000)[1] for n in range(20))
        assert "alarm:NOSPACE" in b.ctl("alarm", "list")
        with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{each.client}/health")
        refusal.value.close()
        c.ctl("del", "--prefix", "k")
        each.refuses("space exceeded", "put", "small", "value")
        a.ctl("alarm", "disarm")
        assert (each.ctl("put", "small", "value"), b.ctl("alarm", "list")) == ("OK\n", "")


@pytest.mark.parametrize("certificates_first", [False, True], ids=["one restart", "certificates first"])
def test_change_to_tls_one_by_one(site, certificates_first):
    a, b, c = cluster = site.cluster("abc")
    authority = Authority(site.machine.directory)
    files = authority.issue("member")
    tls = f"--peer-cert-file={files.cert}", f"--peer-key-file={files.key}", f"--peer-trusted-ca-file={authority.ca}"
    tls += ("--peer-client-cert-auth",)
    founding = listed(cluster)  # runbooks leave it as it was

    def restart(member):
        member.stop()
        member.start(cluster, founding, *tls).ctl("put", "key", member.peer)
        assert [each.get("key") for each in cluster] == [[member.peer]] * 3

    if certificates_first:
        for member in cluster:
            restart(member)
    for member in cluster:
        id, member.peer = member.id_of(member), member.peer.replace("http:", "https:")
        member.ctl("member", "update", id, f"--peer-urls={member.peer}")
        restart(member)
        for asked in a, c:
            assert sorted(each["peerURLs"][0] for each in asked.members()) == sorted(each.peer for each in cluster)
    if site.is_raftkv:
        for member in cluster:
            with grpc.insecure_channel(member.peer.removeprefix("https://")) as plain, pytest.raises(grpc.RpcError):
                plain.unary_unary("/RaftNode/Status")(b"", timeout=60)
        assert NEEDS_TLS in a.program.output
        a.refuses("give an https URL", "member", "add", "d", f"--peer-urls={Member(site, 'd').peer}")
    b.stop()
    assert b.start(cluster, *tls).get("key") == [c.peer]
