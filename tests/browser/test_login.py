"""The page of a node says why a login fails or ends, and follows changes of users and rights."""

import pytest

from raftkv.testing import RaftCluster
from tests.browser.test_store import focused, log_in, open_page, wait_for_rows
from tests.harness.browser.controls import click, wait_for_text
from tests.support.long_tests import long_test, slow_test
from tests.support.processes import wait_until

ALERT = "document.querySelector('#login [role=alert]').textContent"


@pytest.fixture
def cluster():
    with RaftCluster(1, users={"ann": "secret"}) as cluster:
        yield cluster


@pytest.fixture
def root(cluster):
    with cluster.client() as root:
        root.set("app/name", "1")
        root.set("other", "1")
        root.users.add("bob", "secret")
        root.users.add_role("some")
        root.users.allow("some", "read", key="other")
        root.users.grant("bob", "some")
        yield root


@pytest.fixture
def page(cluster, root, new_page):
    return open_page(new_page, cluster.nodes[0], expected_error="status of 40")


@pytest.fixture
def three():
    with RaftCluster(3, users={"ann": "secret"}) as cluster:
        yield cluster


@long_test
def test_login_without_a_leader_says_so_and_what_to_do(three, new_page):
    node, *others = three.nodes
    page = open_page(new_page, node, expected_error="status of")
    for other in others:
        other.kill()
    wait_until(lambda: not node.status().leader_id, "the node knows that it has no leader")
    log_in(page, "ann", "secret")
    assert "no leader" in page.wait_for(ALERT, seconds=4)
    assert "raftkv doctor --user NAME" in page.run(ALERT)
    three.restore()
    page.press("Enter")
    wait_for_text(page, "#user", "ann")


@slow_test
def test_login_shows_that_it_waits(page):
    page.run("window.fetch = () => new Promise(() => {}); 0")
    log_in(page, "ann", "secret")
    page.wait_for("document.getElementById('login').innerText.includes('Logging in')", seconds=5)


@slow_test
@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("ann", "Not logged in: the name or the password is wrong."),
        ("job", "Not logged in: this user has no password, and the page accepts no certificate in its place."),
    ],
)
def test_refused_login_is_explained_in_plain_words(page, root, name, reason):
    root.users.add("job", no_password=True)
    log_in(page, name, "wrong")
    assert page.wait_for(ALERT) == reason


@slow_test
def test_empty_form_does_not_keep_the_previous_error(page):
    log_in(page, "ann", "wrong")
    page.wait_for(ALERT)
    page.run("document.querySelector('#login form').reset()")
    page.press("Enter")
    assert page.run(ALERT) == ""


@slow_test
@pytest.mark.parametrize("key", ["hist", "app/name"])
def test_key_in_the_address_does_not_hide_the_keys_of_a_user_who_may_not_read_it(page, key):
    page.run(f"location.hash = 'key={key}'")
    log_in(page, "bob", "secret")
    wait_for_text(page, ".value", "bob may not read this key")
    wait_for_rows(page, ["other"])
    assert page.run("document.querySelector('.keys input').value") == ""


@slow_test
def test_user_without_a_password_gets_the_status_of_a_wrong_password(page, root):
    root.users.add("job", no_password=True)
    request = "{method: 'POST', body: JSON.stringify({name: 'job', password: 'any'})}"
    assert page.run(f"fetch('v3/auth/authenticate', {request}).then((response) => response.status)") == 400


@slow_test
def test_focus_goes_to_the_headline_after_the_login(page):
    log_in(page, "bob", "secret")
    wait_for_rows(page, ["other"])
    assert focused(page, "h1")


@slow_test
def test_form_says_why_it_has_returned(page, root):
    log_in(page, "bob", "secret")
    wait_for_rows(page, ["other"])
    root.users.set_password("bob", "new")
    page.wait_for("document.activeElement.name === 'name'")
    assert "password has changed" in page.run(ALERT)
    log_in(page, "bob", "new")
    click(page, "Log out", "header button")
    assert page.run(ALERT) == ""


@slow_test
@pytest.mark.parametrize("is_logged_in", [False, True])
def test_page_follows_when_authentication_is_switched_off_and_on(page, root, is_logged_in):
    page.wait_for("document.activeElement.name === 'name'")
    if is_logged_in:
        log_in(page, "bob", "secret")
        wait_for_rows(page, ["other"])
    root.users.disable()
    page.wait_for("document.getElementById('store').innerText.includes('app/')", seconds=10)
    assert page.run("['user', 'login'].map((id) => document.getElementById(id).textContent)") == ["", ""]
    root.users.enable()
    assert "switched on" in page.wait_for(ALERT)
    assert "app/" not in page.run("document.querySelector('main').textContent")


@slow_test
def test_form_keeps_its_input_while_the_page_asks_again(page):
    page.wait_for("document.activeElement.name === 'name'")
    page.call("Input.insertText", text="bo")
    page.run("const plain = fetch; window.asked = 0; window.fetch = (...given) => (asked++, plain(...given)); 0")
    page.wait_for("asked >= 2", seconds=10)
    assert page.run("document.activeElement.value") == "bo"


@long_test
def test_lock_appears_and_disappears_with_the_right_to_read_it(page, root):
    is_shown = "document.querySelector('.locks').textContent.includes('app/lock')"
    with root.lock("app/lock", ttl=600):
        log_in(page, "bob", "secret")
        click(page, "Locks")
        wait_for_text(page, ".locks", "none that bob may read")
        root.users.allow("some", "read", prefix="app/")
        page.wait_for(is_shown, seconds=15)
        root.users.forbid("some", prefix="app/")
        page.wait_for(f"!{is_shown}", seconds=15)
