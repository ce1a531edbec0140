// Asks the server for the latest moment, about four times a second, and not while the page can't be seen.
"use strict";
(() => {
  const { element, cluster, login } = raft;
  const INTERVAL_MS = 250;
  const LOGIN_INTERVAL_MS = 2000; // while the node refuses the page, since authentication may be switched on or off
  const TIMEOUT_MS = 5000;
  const NOTHING = { run: "", time: 0, event: 0 };
  const notice = document.getElementById("notice");
  const reason = element("span", {});
  let last = NOTHING; // of the latest response; raft.cluster forgets old events
  let logouts = 0;
  let isAsking = false;
  let timer = 0;

  /** The node does not tell why it refuses a token. */
  const reasonForLogin = () => {
    if (raft.user) return `The login of ${raft.user} has ended: the password has changed, the user was removed, or the login has expired.`;
    return last.run ? "Authentication has been switched on." : "";
  };

  const ask = async () => {
    const reader = () => `${logouts} ${raft.user}`;
    const asker = reader();
    const known = last.run ? `?run=${encodeURIComponent(last.run)}&after=${last.event}&since=${last.time}` : "";
    const response = await raft.fetch(`raft.json${known}`, {
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    const isRefused = response.status === 401 || response.status === 403;
    if (!response.ok && !isRefused) throw new Error(`status ${response.status}`);
    const hasUsers = response.headers.get("Raftkv-Authentication") !== "off";
    const moment = isRefused ? null : await response.json();
    const { error = `status ${response.status}` } = isRefused ? await response.json().catch(() => ({})) : {};
    if (reader() !== asker || document.hidden) return; // the user has logged in or out, or left meanwhile
    notice.replaceChildren();
    if (response.status === 401 && hasUsers) return login.hasForm() || login.showForm(reasonForLogin());
    if (isRefused) return login.showRefusal(error);
    if (login.hidesCluster() || (raft.user && !hasUsers)) login.enter();
    const event = moment.events.at(-1)?.number ?? (moment.run === last.run ? last.event : 0);
    last = { run: moment.run, time: moment.time, event };
    raft.receive(moment);
  };

  const run = async () => {
    if (isAsking || document.hidden) return;
    clearTimeout(timer);
    isAsking = true;
    const started = performance.now();
    try {
      await ask();
    } catch (error) {
      if (!login.hidesCluster()) raft.lose();
      showLoss(error);
    }
    isAsking = false;
    timer = setTimeout(run, Math.max(0, (login.hidesCluster() ? LOGIN_INTERVAL_MS : INTERVAL_MS) - (performance.now() - started)));
  };

  /** The page may only ask the server that sent it, but the reader can go to another member's page. */
  const showLoss = (error) => {
    // Only the reason changes, so that a link keeps its focus. A node that shuts down first responds with a status.
    raft.setText(reason, raft.reasonOf(error));
    if (notice.firstChild) return;
    const others = [...cluster.members.values()].filter((member) => member.address !== location.host);
    const links = others.map((member, n) => [n ? ", " : " ", element("a", { href: `${location.protocol}//${member.address}/` }, `node ${member.id}`)]);
    notice.append(
      element("strong", {}, `${location.host} does not respond. `),
      last.run ? `What you see is from ${raft.clock(last.time)}. ` : "",
      "The page keeps trying (",
      reason,
      ").",
      ...(links.length ? [" Or go to the page of", links.flat(), "."] : []).flat(),
    );
  };

  raft.on("logout", () => {
    last = NOTHING;
    logouts++;
  });

  /** Asks for a moment without waiting for the timer. */
  raft.askNow = run;

  // A response that arrived between two of the page's scripts would be missed by the later one.
  document.addEventListener("DOMContentLoaded", () => {
    document.addEventListener("visibilitychange", run);
    run();
  });
})();
