"""One node in a container, as the manual shows it for development and CI."""

import shlex

import pytest
import yaml

from tests.harness.hosts.hosts import Network
from tests.harness.hosts.images import IMAGE, OLD_IMAGE, archive, boot_with_images
from tests.harness.hosts.manual import blocks
from tests.support.long_tests import long_test
from tests.support.processes import wait_until

pytestmark = long_test
VARIABLES = "-e RAFTKV_ID=1 -e RAFTKV_MEMBERS=localhost:50051"
RUN = "docker run --network own"
"""The hosts' Docker has no default network."""
PYTHON = "/opt/raftkv/bin/python"
READER = """
import raftkv, sys, threading, time
client = raftkv.Client(sys.argv[1], timeout=3)
threading.Thread(target=client.queue("jobs").take).start()
while True:
    try:
        print(client.get("colour"), flush=True)
    except raftkv.Error as error:
        print("get:", error, flush=True)
    time.sleep(0.5)
"""


@pytest.fixture(scope="module")
def docker_host():
    with Network() as network:
        (network.share / "last.tar").hardlink_to(archive(OLD_IMAGE))
        host = boot_with_images(network.host(1))
        host.run(f"docker tag {IMAGE} raftkv; docker network create own")
        host.run("docker cp --quiet $(docker create raftkv):/opt/raftkv /opt")
        yield host


@pytest.fixture
def host(docker_host):
    yield docker_host
    docker_host.run("for each in $(docker ps -aq); do docker logs $each; docker rm -f $each; done")
    docker_host.run("docker volume prune --all --force")


def start(host, words):
    """Run a container, and wait until Docker finds it healthy."""
    host.run(f"{RUN} --detach --name raftkv --health-interval 1s {words}")
    is_settled = "docker inspect --format '{{.State.Health.Status}}' raftkv | grep -v starting"
    wait_until(lambda: host.succeeds(is_settled), "the health check has a result", 90)
    assert host.run(is_settled) == "healthy\n"


def evaluate(host, expression, python="docker exec raftkv python"):
    code = f"import raftkv; client = raftkv.Client('raftkv://127.0.0.1:50051/0'); print({expression})"
    return host.run(f"{python} -c {shlex.quote(code)}").strip()


def test_compose_example_serves_another_container_and_the_host(host):
    def wait_for(pattern):
        wait_until(lambda: host.succeeds(f"grep {shlex.quote(pattern)} reader.log"), f"the reader prints {pattern}")

    project = yaml.safe_load(blocks("containers.md", "In your compose file", "yaml")[0])
    app = project["services"]["app"]
    del app["build"]
    app |= {
        "image": "raftkv",
        "entrypoint": "sleep 1d",
        "healthcheck": {"test": "true", "interval": "1s"},
        "stop_signal": "SIGKILL",
    }
    host.run(f"echo {shlex.quote(yaml.safe_dump(project))} >compose.yaml")
    host.run("time " + blocks("containers.md", "In your compose file")[0])
    get = """docker compose exec app sh -c 'raftkv "$RAFTKV_URL" GET colour'"""
    assert host.run(get) == "blue\n"
    assert evaluate(host, "[each.role for each in client.status()]", PYTHON) == "['leader']"
    assert host.run("docker compose port raftkv 50051") == "127.0.0.1:50051\n"

    reader = host.run(f"{PYTHON} -c {shlex.quote(READER)} raftkv://127.0.0.1:50051 >>reader.log 2>&1 & echo $!")
    try:
        wait_for("blue")
        host.run("docker compose down; : >reader.log; docker compose up --wait")
        wait_for("blue")
        host.run("docker compose down -v; docker compose up --wait")
        assert host.run(get) == "(nil)\n"
        wait_for("NotApplied: .*restart this program")
        wait_for("^get: .*restart this program")
    finally:
        host.run(f"uniq reader.log; kill {reader}")


@pytest.mark.parametrize("heading", ["With docker run", "In a CI job"])
def test_commands_of_the_manual_start_a_node(host, heading):
    [script] = blocks("containers.md", heading)
    host.run(script.replace("docker build", ":").replace("docker run", RUN))
    assert evaluate(host, "client.incr('counter')", PYTHON) == "1"
    assert host.run(f"{RUN} --rm --entrypoint raftkv raftkv raftkv://raftkv:50051 GET counter") == "1\n"
    host.run("docker restart raftkv")
    assert evaluate(host, "client.incr('counter')", PYTHON) == ("1" if "--tmpfs" in script else "2")


@pytest.mark.parametrize("options", ["", "-e RAFTKV_MEMBERS=raftkv:50051"])
def test_container_without_an_id_names_variables_that_start_it(host, options):
    refusal = host.attempt(f"{RUN} --rm {options} raftkv")
    assert refusal.status == 2
    member, _, members = refusal.stderr.split()[-3:]
    start(host, f"-e {member} -e {members} raftkv")


@pytest.mark.parametrize(
    ("words", "user"),
    [
        ("raftkv 1 raftkv:50051", 10001),
        ("--init raftkv 1 former-name:6379 --listen :6379", 10001),
        (f"--user 1234:1234 -v data:/data --read-only --cap-drop ALL {VARIABLES} raftkv", 1234),
        (f"--user 1234 --tmpfs /data {VARIABLES} raftkv", 1234),
        (f"--mount type=tmpfs,target=/data {VARIABLES} raftkv", 10001),
        (f"--user 1234 -v $(install -d -o 1234 /srv/data; echo /srv/data):/data {VARIABLES} raftkv", 1234),
    ],
    ids=["arguments", "init", "user", "user and tmpfs", "tmpfs", "folder of the host"],
)
def test_container_becomes_healthy_and_its_files_are_private(host, words, user):
    start(host, words)
    assert host.run("docker exec raftkv sh -c 'stat -c %u:%a /data/*' | sort -u") == f"{user}:600\n"


def test_volume_of_the_last_release_keeps_its_data_and_refuses_another_user(host):
    host.run(f"docker inspect {OLD_IMAGE} >/dev/null || docker load -i /mnt/share/last.tar")
    for number, image in enumerate([OLD_IMAGE, IMAGE, IMAGE]):
        start(host, f"-v data:/data {VARIABLES} {image}")
        host.run(f"seq -f 'SET {number}/%g value' 100 | docker exec -i raftkv raftkv >/dev/null")
        assert int(host.run("docker exec raftkv raftkv KEYS | wc -l")) == 100 * (number + 1)
        host.run("docker rm --force raftkv")
        refusal = host.attempt(f"{RUN} --rm --user 1234 -v data:/data {VARIABLES} raftkv", 60)
        assert refusal.status == 1
        assert "Permission denied; let the user who runs the node own" in refusal.stderr
