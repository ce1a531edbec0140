"""The steps of docs/operating/tls.md cost no call and no restart."""

from tests.harness.hosts.manual import commands
from tests.harness.hosts.writer import Writer
from tests.support.long_tests import long_test
from tests.support.processes import wait_until

pytestmark = long_test
COPY_THE_PROFILE = "cp -rT cluster/apps/shop deployed"


def call_each_member(cluster, profile):
    """For each, whether a new client that begins there is served."""
    return [cluster.admin.succeeds(f"raftkv {host}:2379 --profile {profile} SET shop/new 1") for host in cluster.hosts]


def check_is_locked_out(cluster, profile):
    wait_until(lambda: not any(call_each_member(cluster, profile)), f"{profile} is refused")


def check_old_folder_is_refused(cluster):
    done = cluster.admin.attempt(f"cd former; {cluster.installation(cluster[1])}")
    assert (done.status, "older than the installed one" in done.stderr) == (1, True)


def test_renewal_revocation_and_new_cas_lose_no_call(cluster):
    def keep_a_copy():
        admin.run("rm -rf former; mkdir former; cp -a cluster former")

    def install():
        for host in cluster.hosts:
            cluster.install(host)
            writer.wait_for_writes()
        cluster.wait_for_certificates()
        # The writer's open connection would hide that new ones are refused.
        assert call_each_member(cluster, "deployed") == [True] * 3
        cluster[1].run("raftkv-machine backup")

    admin = cluster.admin
    cluster.set_up()
    processes = cluster.processes()
    admin.run(COPY_THE_PROFILE)
    with Writer(cluster.network, "deployed") as writer:
        keep_a_copy()
        admin.run(*commands("tls.md", "Renew"))
        install()
        admin.run(COPY_THE_PROFILE)
        check_old_folder_is_refused(cluster)

        keep_a_copy()
        admin.run(*commands("tls.md", "Revoke a key"))
        admin.run(COPY_THE_PROFILE)
        assert all(call_each_member(cluster, "former/cluster/apps/shop"))
        install()
        check_is_locked_out(cluster, "former/cluster/apps/shop")
        check_old_folder_is_refused(cluster)

        keep_a_copy()
        for step in commands("tls.md", "Replace the CAs"):
            admin.run(f"{step} --timeout 60")
            install()
            if step.endswith(("clients", "drop")):
                admin.run(COPY_THE_PROFILE)
        check_old_folder_is_refused(cluster)
        for name in "ca.pem", "peer-ca.pem":
            former = (admin.directory / "former/cluster/admin" / name).read_text()
            assert not any(former in host.run(f"cat {cluster.installed(host)}/{name}") for host in cluster.hosts)
        admin.run("cp deployed/ca.pem former/cluster/apps/shop")  # so that it is the nodes that refuse
        check_is_locked_out(cluster, "former/cluster/apps/shop")

        assert cluster.processes() == processes
        assert cluster[1].run("raftkv-machine restart") == "10.0.0.1 serves\n"
