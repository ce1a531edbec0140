"""The page of a node shows keys, locks, leases and DOCTOR's findings, with the rights of its user."""

import json
import os
import socket
import threading
import time
from itertools import batched

import pytest

from raftkv.common.protocol.lock_keys import SCHEDULE_RECORD
from raftkv.common.protocol.schedule_records import EVERY, ScheduleRecord
from raftkv.server.services.observation.schedules import OVERDUE_S
from raftkv.testing import RaftCluster
from raftkv.wire.etcd import rpc_pb2 as etcd
from tests.browser.test_page import AXE
from tests.harness.browser.controls import click, wait_for_text
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import wait_until
from tests.support.settings import STEADY

ROWS = "[...document.querySelectorAll('.tree li > button')].map((row) => row.innerText.replace(/\\s+/g, ' ').trim())"
MARKUP = "<img src=x onerror=\"document.title='bad'\"><b>x"


@pytest.fixture(scope="module")
def cluster():
    with RaftCluster(3, STEADY) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    cluster.restore()
    cluster.clear()
    with cluster.client() as client:
        yield client


@pytest.fixture
def visit(cluster, client, new_page):
    """Opens a follower's page. A test writes its first keys before: an open page may show any part of them, and opens a
    folder by itself if that is all it shows."""
    return lambda: open_page(new_page, cluster.followers()[0])


@pytest.fixture
def with_users():
    with RaftCluster(1, users={"ann": "secret"}) as cluster:
        yield cluster


@pytest.fixture
def single():
    with RaftCluster(1) as cluster:
        yield cluster


def open_page(new_page, node, expected_error=""):
    # The page reads the node's own copy. After a linearizable read, that has all earlier writes.
    node.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"any"), etcd.RangeResponse, seconds=30)
    page = new_page(width=1366, height=768, still=True)
    page.expected_error = expected_error
    page.open(f"http://{node.address}/")
    return page


def wait_for_rows(page, rows):
    page.wait_for(f"JSON.stringify({ROWS}) === JSON.stringify({json.dumps(rows)})")


def wait_for_finding(page, level, text):
    """A busy machine adds findings of its own, such as a slow disk."""
    findings = f"[...document.querySelectorAll('#health .{level}')]"
    page.wait_for(f"{findings}.some((finding) => finding.innerText.includes({json.dumps(text)}))")


def search(page, prefix):
    page.wait_for("!document.getElementById('store').hidden")
    page.run("document.querySelector('.keys input').select()")
    page.call("Input.insertText", text=prefix)


def table(page, number):
    rows = f"[...document.querySelectorAll('.locks tbody')[{number}].rows]"
    return page.run(f"{rows}.map((row) => [...row.cells].map((cell) => cell.textContent.trim()))")


def log_in(page, name, password):
    page.wait_for("document.activeElement.name === 'name'")
    page.call("Input.insertText", text=name)
    page.press("Tab")
    page.call("Input.insertText", text=password)
    page.press("Enter")


@slow_test
def test_tree_follows_the_keys(visit, client):
    for key in ("app/db/host", "app/db/port", "app/name", "app"):
        client.set(key, "1")
    page = visit()
    wait_for_rows(page, ["app", "app/ 3"])
    client.set("zoo", "1")
    wait_for_rows(page, ["app", "app/ 3", "zoo"])
    click(page, "app/")
    wait_for_rows(page, ["app", "app/ 3", "db/ 2", "name", "zoo"])
    click(page, "name")
    wait_for_text(page, ".value pre", "1")
    client.set("app/name", "2")
    wait_for_text(page, ".value pre", "2")
    client.delete("app/name")
    wait_for_rows(page, ["app", "app/ 2", "db/ 2", "zoo"])
    wait_for_text(page, ".value", "The key app/name has been deleted.")
    search(page, "app/db/p")
    wait_for_rows(page, ["app/db/port"])


@slow_test
def test_page_asks_the_node_only_when_all_its_scripts_have_run(visit):
    page = visit()
    requests = "performance.getEntriesByType('resource').filter((each) => each.name.includes('raft.json'))"
    first_request = page.wait_for(f"{requests}[0].startTime")
    assert first_request >= page.run("performance.getEntriesByType('navigation')[0].domInteractive")


@slow_test
def test_keys_and_values_with_markup_stay_text(visit, client):
    client.set(MARKUP, "<script>document.title = 'bad'</script>")
    client.set(MARKUP, json.dumps({MARKUP: MARKUP}))
    page = visit()
    click(page, MARKUP)
    wait_for_text(page, ".value h3", MARKUP)
    wait_for_text(page, ".history", "<script>")
    click(page, "revision", ".history summary")
    wait_for_text(page, ".history pre", "<script>")
    with client.election(MARKUP) as election:
        election.campaign(MARKUP)
        click(page, "Locks")
        page.wait_for(f"document.querySelector('.locks .holds + td')?.textContent === {json.dumps(MARKUP)}")
    assert page.run("document.title").startswith("raftkv node")
    assert page.run("document.querySelectorAll('main :is(img, b, script)').length") == 0


@slow_test
def test_page_names_its_node(cluster, client, new_page):
    page = open_page(new_page, cluster.nodes[1])
    assert page.run("[document.title, document.querySelector('.name').textContent]") == ["raftkv node 2"] * 2
    wait_for_text(page, ".node:has(.here) .number", "2")


@slow_test
def test_reload_lists_all_keys_and_opens_the_folders_of_the_selected_one(visit, client):
    for key in ("app/db/host", "app/name", "team/x", "zoo"):
        client.set(key, "1")
    page = visit()
    page.run("history.replaceState(null, '', '#key=app/db/host')")
    page.call("Page.reload")
    wait_for_rows(page, ["app/ 2", "db/ 1", "host", "name", "team/ 1", "zoo"])
    wait_for_text(page, ".tree [aria-current=true]", "host")


@slow_test
def test_url_of_a_selected_key_opens_it(visit, client, new_page):
    client.set(b"a+b #%&=/\xff", "odd")
    client.set("plain", "usual")
    page = visit()
    for name in "a+b", "\\xff":
        click(page, name)
    wait_for_text(page, ".value pre", "odd")
    other = new_page()
    other.open(page.run("location.href"))
    wait_for_text(other, ".value pre", "odd")

    click(page, "plain")
    wait_for_text(page, ".value pre", "usual")
    assert page.run("location.hash") == "#key=plain"
    page.run("history.back()")
    wait_for_text(page, ".value pre", "odd")
    page.run("location.hash = 'key=100%'")
    wait_for_text(page, ".value", "The key 100% does not exist.")


@long_test
def test_value_is_shown_as_text_as_json_or_in_hexadecimal(visit, client):
    forms = {
        "grüße\n  zwei".encode(): "grüße\n  zwei",
        b'{"id":9007199254740993,"a":[ ],"b":["x,\\"{"]}': (
            '{\n  "id": 9007199254740993,\n  "a": [ ],\n  "b": [\n    "x,\\"{"\n  ]\n}'
        ),
        b"{no json": "{no json",
        b"k8s\x00\xff": f"000000  {'6b38 7300 ff':40} k8s..",
    }
    client.set(b"odd\xff\n", "")
    page = visit()
    click(page, "odd\\xff\\x0a")
    wait_for_text(page, ".value", "The value is empty.")
    for value, shown in forms.items():
        client.set(b"odd\xff\n", value)
        page.wait_for(f"document.querySelector('.value pre')?.textContent === {json.dumps(shown)}")
    client.set(b"odd\xff\n", "x" * 100_000)
    click(page, "This is the beginning")
    assert page.run("document.querySelector('.value pre').textContent.length") == 100_000
    client.set("other", "")
    search(page, "odd\\xff")
    wait_for_rows(page, ["odd\\xff\\x0a"])


@long_test
def test_key_has_its_revisions_its_lease_and_the_history_that_is_kept(visit, client):
    history = "[...document.querySelectorAll('.history code')].map((value) => value.textContent).join()"
    for number in range(13):
        client.set("key", f"v{number}")
    with client.lease(600) as lease:
        client.put("key", "latest", lease=lease)
        entry = client.entry("key")
        page = visit()
        click(page, "key", ".tree button")
        wait_for_text(page, ".value dl", f"{lease.id:x}, 9 min left")
        facts = page.run("[...document.querySelectorAll('.value dd')].map((fact) => fact.textContent)")
        assert facts[:3] == [f"at revision {entry.created_revision}", f"at revision {entry.revision}", "14"]
        assert page.run(history) == ",".join(f"v{number}" for number in range(12, 2, -1))

        page.expected_error = "status of 400"
        compaction = json.dumps({"revision": entry.created_revision + 1})
        page.run(
            f"fetch('v3/kv/compaction', {{method: 'POST', body: {compaction!r}}}).then((response) => response.text())"
        )
        click(page, "Older values")
        wait_for_text(page, ".value", "Older values are no longer kept.")
        assert page.run(history) == ",".join(f"v{number}" for number in range(12, 0, -1))


@long_test
def test_pages_of_a_folder_have_each_key_and_folder_once(visit, client):
    names = [f"{number:03}/" if number % 7 == 0 else f"{number:03}" for number in range(120)]
    keys = [f"{name}{n}" if name.endswith("/") else name for name in names for n in range(60)]
    for future in [client.set_async(key, "") for key in set(keys)]:
        future.result()
    rows = [f"{name} 60" if name.endswith("/") else name for name in names]
    page = visit()
    for first in (0, 50):
        wait_for_rows(page, rows[first : first + 50])
        click(page, "Next")
    wait_for_rows(page, rows[100:])
    click(page, "‹ Previous")  # noqa: RUF001
    wait_for_rows(page, rows[50:100])


@long_test
def test_many_keys_with_a_time_to_live_do_not_hide_a_lock(visit, client):
    for write in [client.set_async(f"sessions/{number}", "", ttl=600) for number in range(900)]:
        write.result()
    with client.lock("nightly", ttl=600):
        page = visit()
        click(page, "Locks")
        wait_for_text(page, ".locks", "apart from 900 keys with a time to live")
        assert table(page, 0)[0][0] == "nightly lock"


@long_test
def test_locks_show_who_holds_who_waits_and_how_long_is_left(visit, client, cluster):
    with cluster.client() as other, client.semaphore("pool", 2, ttl=600), other.semaphore("pool", 2, ttl=600):
        held, awaited = client.lock("nightly", ttl=600), other.lock("nightly", ttl=600)
        held.acquire()
        waiter = threading.Thread(target=awaited.acquire)
        waiter.start()
        wait_until(lambda: len(client.range(prefix="nightly/")) == 2, "the second client waits")
        page = visit()
        click(page, "Locks")
        page.wait_for("document.querySelector('.locks tbody').rows.length === 4")
        line = sorted(client.range(prefix="nightly/"), key=lambda entry: entry.created_revision)
        first, second = (f"{socket.gethostname()}, process {os.getpid()} {entry.lease:x}" for entry in line)
        assert not any(entry.value for entry in line), "other clients see the keys as etcd's own"
        rows = table(page, 0)
        assert [row[:3] for row in rows[:2]] == [["nightly lock", first, "holds"], ["nightly", second, "waits (1)"]]
        assert [(row[0], row[2]) for row in rows[2:]] == [("pool shared lock", "holds"), ("pool", "holds")]
        assert all(row[4] in ("9 min of 10 min", "10 min of 10 min") for row in rows)
        assert {first, second} <= {row[0] for row in table(page, 1)}

        held.release()
        waiter.join()
        wait_for_text(page, ".locks tr:has(.holds)", f"{line[1].lease:x}")
        key = f"nightly/{line[1].lease:x}"
        click(page, key)
        wait_for_text(page, ".value h3", key)


@long_test
def test_schedule_shows_its_failed_run_as_text_and_its_other_keys_are_no_waiting_clients(visit, client):
    def fail():
        raise ValueError("<b>no mailbox</b>")

    stop = threading.Event()
    thread = threading.Thread(target=client.cron, args=("report", "* * * * * *", fail), kwargs={"stop": stop})
    thread.start()
    try:
        page = visit()
        click(page, "Schedules")
        wait_for_text(page, ".schedules .failed", "ValueError: <b>no mailbox</b>")
        wait_for_text(page, ".schedules", "* * * * * * (UTC)")
        click(page, "Locks")
        wait_for_text(page, ".locks", "report schedule")
        assert [(row[0], row[2]) for row in table(page, 0)] == [("report schedule", "holds")]
    finally:
        stop.set()
        thread.join()


@slow_test
def test_queues_show_their_jobs_by_state_and_odd_names_stay_text(visit, client):
    rows = "[...document.querySelector('.queues tbody').rows].map((row) => [...row.cells].map((c) => c.textContent))"
    mail = client.queue(MARKUP, ttl=600, max_attempts=1)
    for number in range(6):
        mail.put(number)
    mail.take().release(), mail.take().release()
    client.queue(b"odd\xff\n").put(1, delay=600)
    with mail.take():
        page = visit()
        click(page, "Queues")
        wait_for_text(page, ".queues", "RETRY name --all")
        first, second = page.run(rows)
        assert (first[:5], second) == ([MARKUP, "3", "1", "0", "2"], ["odd\\xff\\x0a", "0", "0", "1", "0", "", ""])
        assert first[6].endswith(f" by {socket.gethostname()}, process {os.getpid()}")
        page.wait_for(f"parseInt({rows}[0][5]) >= 2")
    page.wait_for(f"{rows}[0][2] === '0'")
    mail.pause()
    page.wait_for(f"{rows}[0][0].endsWith(' (paused)')")
    mail.set_limits(running=4, per_second=0.5)
    page.wait_for(f"{rows}[0][0].endsWith(' (paused, at most 4 running, at most 0.5 per second)')")
    assert page.run("document.querySelectorAll('main :is(img, b, script)').length") == 0
    for number in range(20):
        client.queue(f"z{number:02}").put(1)
    wait_for_text(page, ".queues h3", "22")
    click(page, "Next", ".queues button")
    page.wait_for(f"{rows}.map(([name]) => name).join() === 'z18,z19'")


@slow_test
def test_usage_shows_bars_that_open_and_odd_names_stay_text(visit, client):
    bars = "[...document.querySelectorAll('.usage progress')].map((bar) => bar.value.toFixed(1)).join()"
    client.set(b"a&b+\xff/" + MARKUP.encode(), bytes(9000))
    client.set("small", bytes(800))
    client.set_quota(b"a&b+\xff/", "18 KiB", evict=True)
    page = visit()
    click(page, "Usage")
    page.wait_for(f"{bars} === '0.9,0.1,0.5'")
    wait_for_text(page, ".usage", "9 KiB of 18 KiB")
    click(page, "a&b+", ".usage tbody button")
    wait_for_text(page, ".usage", MARKUP)
    assert page.run("document.querySelectorAll('main :is(img, b, script)').length") == 0
    click(page, "All keys", ".usage button")
    wait_for_text(page, ".usage", "small")


@long_test
def test_doctor_names_a_stopped_member_and_keys_are_shown_without_a_majority(client, cluster, new_page):
    client.set("kept", "1")
    node, *others = cluster.nodes
    page = open_page(new_page, node)
    wait_for_rows(page, ["kept"])
    wait_for_text(page, "#health", "3 of 3 members respond")
    others[0].kill()
    wait_for_finding(page, "warning", f"member 2 ({others[0].address}) does not respond: connection refused")
    others[1].kill()
    wait_for_finding(page, "critical", "the cluster is unavailable")
    click(page, "kept")
    wait_for_text(page, ".value pre", "1")


@long_test
def test_page_only_reads_and_asks_nothing_while_it_is_hidden(visit, client):
    page = visit()
    page.run("""(() => {
        const plain = fetch;
        window.asked = [];
        window.fetch = (path, options) => (asked.push(path.split("?")[0]), plain(path, options));
    })()""")
    with client.lock("nightly"):
        click(page, "Locks")
        click(page, "nightly/")
        wait_for_text(page, ".value dl", "left")
        page.wait_for("asked.includes('doctor.json')")
    reads = {"raft.json", "doctor.json", "lock.json", "v3/kv/range", "v3/lease/leases", "v3/lease/timetolive"}
    assert set(page.run("asked")) == reads
    page.run("""(() => {
        Object.defineProperty(document, "hidden", {value: true});
        document.dispatchEvent(new Event("visibilitychange"));
        asked.length = 0;
    })()""")
    assert page.run("new Promise((done) => setTimeout(() => done(asked), 3500))") == [], "longer than each interval"


@long_test
def test_user_sees_only_what_it_may_read(with_users, new_page):
    with with_users.client() as root:
        for key in ("app/a", "app/b/1", "app/b/2", "app/secret", "inbox/1", "one", "one more", "team/x"):
            root.set(key, f"value of {key}")
        root.users.add("bob", "secret")
        root.users.add_role("some")
        root.users.allow("some", "read", key="app/a", end="app/b/2")
        root.users.allow("some", "readwrite", prefix="app/b/")
        root.users.allow("some", "write", prefix="inbox/")
        root.users.allow("some", "read", key="one")
        root.users.grant("bob", "some")
        page = open_page(new_page, with_users.nodes[0], expected_error="status of 40")

        with root.lock("team/lock"):
            page.run("location.hash = 'key=team/x'")
            log_in(page, "ann", "secret")
            wait_for_text(page, ".value pre", "value of team/x")
            search(page, "o")
            click(page, "one more")
            wait_for_text(page, ".value pre", "value of one more")
            root.queue("team/mail").put(1)
            click(page, "Queues")
            wait_for_text(page, ".queues", "team/mail")
            click(page, "Locks")
            wait_for_text(page, ".locks", "team/lock")
            click(page, "Log out", "header button")
            shown = page.run("document.querySelector('main').textContent")
            assert not any(key in shown for key in ("team", "one more"))
            assert page.run("location.hash") == ""

            log_in(page, "bob", "secret")
            wait_for_text(page, ".locks", "none that bob may read")
            assert table(page, 0) == []
            assert table(page, 1) == []
        click(page, "Queues")
        wait_for_text(page, ".queues", "none with jobs that bob may read")
        wait_for_text(page, "#health", "1 of 1 members respond")
        click(page, "Keys")
        click(page, "app/")
        wait_for_rows(page, ["app/ 3", "a", "b/ 2", "one"])
        wait_for_text(page, ".browser", "4 keys that bob may read")
        click(page, "one")
        wait_for_text(page, ".value pre", "value of one")

        root.users.forbid("some", key="one")
        wait_for_rows(page, ["app/ 3", "a", "b/ 2"])
        page.wait_for("!document.getElementById('store').textContent.includes('value of one')")


@long_test
def test_stored_data_pass_the_checks_of_axe_and_fit_a_telephone(visit, client):
    if not AXE.exists():
        pytest.skip("axe-core is not installed (scripts/install_clients.sh)")
    for value in ("1", "2"):
        client.set("long" * 100, value)
    client.queue("mail" * 100).put(1)
    stop = threading.Event()
    client.every("poll" * 100, 600, stop.set, stop=stop)
    with client.lock("nightly"):
        page = visit()
        page.run(AXE.read_text(encoding="utf-8") + "; 0")
        tabs = ("long", ".history", "revision"), ("Locks", ".locks", "holds"), ("Queues", ".queues", "mail")
        for control, selector, text in (*tabs, ("Schedules", ".schedules", "succeeded")):
            click(page, control)
            wait_for_text(page, selector, text)
            for width, is_dark in (1366, False), (360, True):
                page.emulate(width=width, dark=is_dark, still=True)
                faults = page.run("axe.run('#store, #health').then((found) => found.violations)")
                assert [(fault["help"], [node["target"] for node in fault["nodes"]]) for fault in faults] == []
                page.wait_for(f"document.documentElement.scrollWidth === {width}")


@long_test
@pytest.mark.timeout(900)
def test_million_keys_are_read_a_page_at_a_time(single, new_page):
    """Half of them in one folder, the others in 500 folders."""
    keys = [*(f"flat/{n:06}" for n in range(500_000)), *(f"deep/{n // 1000:03}/{n:06}" for n in range(500_000))]
    with single.client(timeout=120) as client:
        for some in batched(keys, 10_000):
            for future in [client.set_async(key, "v") for key in some]:
                future.result()
        page = open_page(new_page, single.nodes[0])
        page.run("performance.setResourceTimingBufferSize(1e5)")
        wait_for_rows(page, ["deep/ 500,000", "flat/ 500,000"])
        click(page, "deep/")
        wait_for_rows(page, ["deep/ 500,000", *(f"{n:03}/ 1,000" for n in range(50)), "flat/ 500,000"])
        search(page, "flat/49")
        wait_for_text(page, ".browser", "10,000 keys with this prefix")
        wait_for_rows(page, [f"flat/{n}" for n in range(490_000, 490_050)])
        click(page, "Next")
        click(page, "flat/490077")
        client.set("flat/490077", "changed")
        wait_for_text(page, ".value pre", "changed")
        reads = "performance.getEntriesByType('resource').filter((each) => each.name.includes('v3/'))"
        assert page.run(f"{reads}.reduce((sum, each) => sum + each.encodedBodySize, 0)") < 1_000_000


def test_few_keys_leave_the_logs_on_a_laptops_screen(client, visit):
    client.set("colour", "blue")
    page = visit()
    wait_for_text(page, ".tree", "colour")
    page.wait_for("document.querySelectorAll('#logs tbody tr').length === 3")
    assert page.run("document.querySelector('#logs tbody').getBoundingClientRect().bottom") < 650


@slow_test
def test_long_text_is_cut_between_characters(visit, client):
    text = "鍵" * 100
    client.set(text, text)
    client.set(text, "new")
    with client.lock("錠" * 100):
        page = visit()
        click(page, "鍵" * 66 + "…")
        wait_for_text(page, ".history summary", "鍵" * 66 + "…")
        click(page, "Locks")
        wait_for_text(page, ".locks tbody th", "錠" * 26 + "…")


@slow_test
def test_history_says_that_it_is_loading(visit, client):
    for key in ("once", "twice", "twice"):
        client.set(key, "1")
    page = visit()
    click(page, "once")
    wait_for_text(page, ".value", "it has not changed")
    page.run("""const plain = fetch;
        const released = new Promise((release) => (window.release = release));
        const isOld = (body) => body && JSON.parse(body).revision;
        window.fetch = async (path, options) => (isOld(options.body) && (await released), plain(path, options)); 0""")
    click(page, "twice")
    wait_for_text(page, ".value h3", "twice")
    assert page.run("document.querySelector('.value').innerText").endswith("Loading …")
    page.run("release()")
    wait_for_text(page, ".history", "revision")


@slow_test
def test_tree_goes_back_when_the_keys_of_its_last_page_are_deleted(visit, client):
    keys = [f"{number:02}" for number in range(51)]
    for key in keys:
        client.set(key, "")
    page = visit()
    wait_for_rows(page, keys[:50])
    click(page, "Next")
    wait_for_rows(page, keys[50:])
    client.delete(keys[50])
    wait_for_rows(page, keys[:50])


@slow_test
def test_usage_keeps_the_focus_when_a_folder_opens(visit, client):
    for key in ("app/name", "other"):
        client.set(key, "1")
    page = visit()
    click(page, "Usage")
    wait_for_text(page, ".usage tbody button", "app/")
    page.run("document.querySelector('.usage tbody button').focus()")
    page.press("Enter")
    wait_for_text(page, ".usage .path", "app/")
    assert page.run("document.activeElement.matches('.usage button') && document.activeElement.textContent") == "app/"


@long_test
def test_locks_say_that_they_need_a_leader_and_return_with_it(client, cluster, new_page):
    node, *others = cluster.nodes
    client.lock("printer", ttl=300).acquire()
    page = open_page(new_page, node, expected_error="status of 50")
    click(page, "Locks")
    wait_for_text(page, ".locks", "printer")
    for other in others:
        other.kill()
    wait_for_text(page, ".locks", "needs a leader")
    assert "printer" not in page.run("document.querySelector('.locks').innerText")
    cluster.restore()
    page.wait_for("raft.leader()?.serving")
    page.wait_for("document.querySelector('.locks').innerText.includes('printer')", seconds=10)
    page.wait_for("document.querySelector('#store > [role=alert]').textContent === ''", seconds=10)


@long_test
@pytest.mark.parametrize(("tab", "path"), [("Locks", "v3/lease/leases"), ("Usage", "usage.json")])
def test_one_slow_response_does_not_delay_the_next_updates(visit, client, tab, path):
    page = visit()
    page.run(f"""const plain = fetch;
        const now = performance.now.bind(performance);
        window.fetch = (path, options) => {{
            if (path.startsWith({path!r})) performance.now = () => now() + 20_000;
            return plain(path, options);
        }}; 0""")
    click(page, tab)
    wait_for_text(page, f".{tab.lower()}", "none")
    with client.lock("printer"):
        page.wait_for(f"document.querySelector('.{tab.lower()}').innerText.includes('printer')", seconds=10)


@long_test
def test_data_are_marked_as_old_while_the_node_is_paused_and_follow_after_it(cluster, client, new_page):
    node = cluster.followers()[0]
    page = open_page(new_page, node, expected_error="status of 50")
    with client.lock("first", ttl=600):
        click(page, "Locks")
        wait_for_text(page, ".locks", "first")
        node.pause()
        page.wait_for("document.querySelector('#store > .heading').innerText.includes('as of')", seconds=5)
        assert page.run("document.getElementById('notice').textContent") == ""  # that takes five seconds
        wait_for_text(page, "#notice", "does not respond")
        assert "(the request has timed out)" in page.run("document.getElementById('notice').textContent")
        node.resume()
    with client.lock("second", ttl=600):
        page.wait_for("document.querySelector('.locks').innerText.includes('second')", seconds=10)
        page.wait_for("!document.querySelector('#store > .heading').innerText.includes('as of')", seconds=10)


@slow_test
def test_doctor_says_what_it_leaves_out(visit, client):
    page = visit()
    wait_for_text(page, "#health", "3 of 3 members respond")
    assert "leave out queues, locks, schedules" in page.run("document.getElementById('health').innerText")


@long_test
@pytest.mark.parametrize("ending", ["", "z" * 100], ids=["at the end", "in the middle"])
def test_long_names_that_differ_can_be_told_apart(visit, client, ending):
    names = [f"{'n' * 300}{word}{ending}" for word in ("east", "west")]
    for name in names:
        client.queue(name).put(1)
        client.lock(name, ttl=600).acquire()
        client.set_quota(f"{name}/", "1 MiB")
        stop = threading.Event()
        client.every(f"s{name}", 600, stop.set, stop=stop)
    page = visit()
    places = {
        "Keys": [".tree .key"],
        "Locks": [".locks tbody th", ".of-lease"],
        "Queues": [".queues tbody th"],
        "Schedules": [".schedules tbody th"],
        "Usage": [".usage > div:nth-of-type(1) tbody th", ".usage > div:nth-of-type(2) tbody th"],
    }
    for tab, selectors in places.items():
        click(page, tab)
        for selector in selectors:
            whole = f"[...document.querySelectorAll('{selector}')].filter((e) => e.scrollWidth <= e.clientWidth)"
            texts = f"{whole}.map((each) => each.textContent).join()"
            page.wait_for(f"['east', 'west'].every((word) => {texts}.includes(word))", seconds=15)


@slow_test
@pytest.mark.parametrize("character", ["😀", "👩‍🔬"], ids=["surrogate pair", "sequence"])
def test_beginning_of_a_long_value_ends_with_a_whole_character(visit, client, character):
    client.set("key", "a" + character * 15_000)
    page = visit()
    click(page, "key", ".tree button")
    wait_for_text(page, ".value", "This is the beginning")
    assert page.run(f"document.querySelector('.value pre').textContent.endsWith({json.dumps(character)})")


@slow_test
def test_queue_says_that_its_only_job_has_expired(visit, client):
    client.queue("mail").put(1, expires=1)
    page = visit()
    click(page, "Queues")
    page.wait_for("document.querySelector('.queues tbody th').textContent === 'mail (1 expired)'", seconds=15)


@slow_test
def test_schedule_has_a_rounded_interval_a_marked_cut_and_labels_on_a_telephone(visit, client):
    stop = threading.Event()

    def fail():
        stop.set()
        raise ValueError("é" * 2000)

    client.every("poll", 0.1 + 0.2, fail, stop=stop)
    page = visit()
    click(page, "Schedules")
    wait_for_text(page, ".schedules", "ValueError")
    cells = "[...document.querySelectorAll('.schedules td')]"
    assert page.run(f"{cells}[0].textContent") == "every 0.3 s"
    assert page.run("document.querySelector('.schedules .exception').textContent").endswith("éé…")
    page.emulate(width=360, still=True)
    labels = page.run(f"{cells}.map((cell) => getComputedStyle(cell, '::before').content)")
    assert labels == ['"When"', '"Process"', '"Last run"', '"Next run"']


@slow_test
def test_long_exception_takes_a_few_lines_until_it_is_opened(visit, client):
    def record_failure(name, message):
        stop = threading.Event()

        def fail():
            stop.set()
            raise ValueError(message)

        client.every(name, 600, fail, stop=stop)

    record_failure("long", "no mailbox " * 130)
    record_failure("short", "gone")
    page = visit()
    click(page, "Schedules")
    wait_for_text(page, ".schedules", "ValueError: gone")
    exception = "document.querySelector('.schedules .exception')"
    buttons = "[...document.querySelectorAll('.schedules td button')].filter((each) => each.checkVisibility())"
    assert 0 < page.run(f"{exception}.clientHeight") < 80
    assert page.run(f"{buttons}.length") == 1
    click(page, "Show all")
    assert page.run(f"{exception}.clientHeight") == page.run(f"{exception}.scrollHeight") > 80
    click(page, "Show less")
    assert page.run(f"{exception}.clientHeight") < 80


@slow_test
def test_schedule_whose_process_has_died_is_overdue_when_the_command_says_so(visit, client):
    now = time.time()
    for name, late in (b"late", 1), (b"overdue", OVERDUE_S + 1):
        record = ScheduleRecord(EVERY, interval=5, process="gone", lease=1, next_due=now - late)
        client.set(name + SCHEDULE_RECORD, record.encode())
    page = visit()
    click(page, "Schedules")
    wait_for_text(page, ".schedules", "Failed, lost or overdue: 1 schedule.")
    cells = "[...document.querySelectorAll('.schedules [data-label=\"Next run\"]')]"
    assert page.run(f"{cells}.map((cell) => cell.textContent.split(' ')[0])") == ["due", "overdue"]
    assert [schedule.state for schedule in client.schedules()] == ["waiting", "overdue"]


def focus(page, text, selector="#store button"):
    """Focus the first visible control whose text begins with this."""
    found = f"[...document.querySelectorAll({selector!r})]"
    found += f".find((each) => each.checkVisibility() && each.textContent.startsWith({json.dumps(text)}))"
    page.wait_for(f"{found} ? ({found}.focus(), true) : false")


def focused(page, selector):
    """Return the text of the element that has the focus, or False unless it matches the selector."""
    page.wait_for_frame()
    return page.run(f"document.activeElement.matches({selector!r}) && document.activeElement.textContent")


@slow_test
@pytest.mark.parametrize(("tab", "selector", "count"), [("Keys", ".tree", 51), ("Queues", ".queues", 21)])
def test_focus_stays_in_the_pager_on_the_last_page(visit, client, tab, selector, count):
    for number in range(count):
        client.queue(f"q{number:02}").put(1)
    page = visit()
    click(page, tab)
    focus(page, "Next")
    page.press("Enter")
    wait_for_text(page, selector, f"q{count - 1}")
    assert focused(page, f"{selector} .pager button") == "‹ Previous"  # noqa: RUF001


@slow_test
def test_focus_stays_in_a_value_and_its_history(visit, client):
    for number in range(12):
        client.set("key", f"v{number}")
    page = visit()
    click(page, "key", ".tree button")
    focus(page, "Older values")
    page.press("Enter")
    wait_for_text(page, ".history", "v0")
    assert focused(page, ".history details:last-child summary")

    client.set("key", "new")
    wait_for_text(page, ".history", "v11")
    assert focused(page, ".history details:last-child summary")

    focus(page, "new", ".value pre")
    client.set("key", "x" * 30_000)
    wait_for_text(page, ".value", "This is the beginning")
    assert focused(page, ".value pre")

    focus(page, "This is the beginning")
    page.press("Enter")
    assert focused(page, ".value pre") == "x" * 30_000


@slow_test
def test_focus_goes_to_the_next_key_when_its_key_is_deleted_but_not_after_the_reader_has_left(visit, client):
    for key in "abcd":
        client.set(key, "")
    page = visit()
    focus(page, "b", ".tree button")
    client.delete("b")
    wait_for_rows(page, ["a", "c", "d"])
    assert focused(page, ".tree button") == "c"
    page.run("setTimeout(() => document.body.append('')); document.activeElement.blur()")  # a change follows at once
    client.delete("c")
    wait_for_rows(page, ["a", "d"])
    assert focused(page, "body")


@slow_test
def test_focus_stays_on_a_key_of_a_lease_when_the_table_changes(visit, client):
    with client.lease(600) as lease, client.lease(600) as other:
        client.put("first", "", lease=lease)
        page = visit()
        click(page, "Locks")
        focus(page, "first")
        client.put("second", "", lease=other)
        wait_for_text(page, ".locks", "second")
        assert focused(page, ".locks button") == "first"
