// Asks the server for the latest moment, about four times a second, and not while the page can't be seen.
"use strict";
(() => {
  const { element, cluster } = raft;
  const INTERVAL_MS = 250;
  const TIMEOUT_MS = 5000;
  const notice = document.getElementById("notice");
  const reason = element("span", {});
  const login = document.getElementById("login");
  const user = document.getElementById("user");
  let last = { run: "", time: 0, event: 0 }; // of the latest response; raft.cluster forgets old events
  let isAsking = false;
  let isWaitingForUser = false;
  let timer = 0;

  const ask = async () => {
    const known = last.run ? `?run=${encodeURIComponent(last.run)}&after=${last.event}&since=${last.time}` : "";
    const response = await raft.fetch(`raft.json${known}`, {
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    if (response.status === 401 || response.status === 403) return showLogin();
    if (!response.ok) throw new Error(`status ${response.status}`);
    const moment = await response.json();
    if (isWaitingForUser || document.hidden) return; // the user has logged out or left meanwhile
    const event = moment.events.at(-1)?.number ?? (moment.run === last.run ? last.event : 0);
    last = { run: moment.run, time: moment.time, event };
    raft.receive(moment);
    notice.replaceChildren();
  };

  const run = async () => {
    if (isAsking || isWaitingForUser || document.hidden) return;
    clearTimeout(timer);
    isAsking = true;
    const started = performance.now();
    try {
      await ask();
    } catch (error) {
      raft.lose();
      showLoss(error);
    }
    isAsking = false;
    timer = setTimeout(run, Math.max(0, INTERVAL_MS - (performance.now() - started)));
  };

  /** The page may only ask the server that sent it, but the reader can go to another member's page. */
  const showLoss = (error) => {
    // Only the reason changes, so that a link keeps its focus. A node that shuts down first responds with a status.
    if (reason.textContent !== error.message) reason.textContent = error.message;
    if (notice.firstChild) return;
    const others = [...cluster.members.values()].filter((member) => member.address !== location.host);
    const links = others.map((member, n) => [n ? ", " : " ", element("a", { href: `${location.protocol}//${member.address}/` }, `node ${member.id}`)]);
    notice.append(
      element("strong", {}, `${location.host} does not respond. `),
      `What you see is from ${raft.clock(last.time)}. The page keeps trying (`,
      reason,
      ").",
      ...(links.length ? [" Or go to the page of", links.flat(), "."] : []).flat(),
    );
  };

  const logIn = async (submission) => {
    submission.preventDefault();
    const [name, password] = ["name", "password"].map((field) => login.querySelector(`[name=${field}]`).value);
    const refusal = login.querySelector("[role=alert]");
    refusal.textContent = "";
    try {
      const response = await raft.fetch("v3/auth/authenticate", { method: "POST", body: JSON.stringify({ name, password }) });
      const { token, message } = await response.json();
      if (!token) throw new Error(message ?? `status ${response.status}`);
      raft.logIn(name, token);
      user.replaceChildren(`${name} · `, element("button", { type: "button", class: "link", onclick: logOut }, "Log out"));
    } catch (error) {
      refusal.textContent = `Not logged in: ${error.message}`;
      return;
    }
    login.replaceChildren();
    document.querySelector("main").hidden = false;
    isWaitingForUser = false;
    run();
  };

  const field = (name, text, type, autocomplete) =>
    element("label", {}, text, element("input", { name, type, autocomplete, required: true }));

  const logOut = () => {
    history.replaceState(null, "", location.pathname); // the URL names the selected key
    showLogin();
  };

  const showLogin = () => {
    isWaitingForUser = true;
    raft.logOut();
    last = { run: "", time: 0, event: 0 };
    user.replaceChildren();
    document.querySelector("main").hidden = true;
    login.replaceChildren(
      element(
        "form",
        { onsubmit: logIn },
        element("p", {}, "This cluster shows itself to its users only."),
        field("name", "User", "text", "username"),
        field("password", "Password", "password", "current-password"),
        element("button", { type: "submit" }, "Log in"),
        element("p", { role: "alert" }),
      ),
    );
    login.querySelector("input").focus();
  };

  // A response that arrived between two of the page's scripts would be missed by the later one.
  document.addEventListener("DOMContentLoaded", () => {
    document.addEventListener("visibilitychange", run);
    run();
  });
})();
