// Runs the session in the browser itself, under Pyodide (raftkv/tools/playground/browser.py), and shows how far it has loaded.
"use strict";
raft.connect = async () => {
  const { element, setText } = raft;
  const { downloads } = raft.data;
  const urlOf = (ending) => new URL(Object.keys(downloads).find((path) => path.endsWith(ending)), location.href).href;
  const total = Object.values(downloads).reduce((sum, size) => sum + size);
  const bar = element("progress", { max: total, value: 0, "aria-label": "Download" });
  const stage = element("p", { role: "status" }, "Loading Python and the code of raftkv …");
  const intro = element("p", {}, "This page runs a cluster of five real Raft nodes in your browser. Nothing is installed.");
  const loading = element("div", { id: "loading" }, intro, bar, stage);
  document.querySelector("header").after(loading);
  document.querySelector("header .name").after(element("a", { href: "../learning/playground/" }, "Back to the manual"));

  // Pyodide reports no progress, and waits for ever if a download fails. So its downloads pass through this function.
  const plainFetch = window.fetch;
  const failure = new Promise((_, fail) => {
    const count = async (response) => {
      if (!response.ok) throw new Error(`status ${response.status} for ${response.url}`);
      const reader = response.clone().body.getReader();
      for (let piece; !(piece = await reader.read()).done; ) bar.value += piece.value.length;
      if (bar.value >= total) setText(stage, "Starting Python …");
    };
    window.fetch = (...request) => {
      const response = plainFetch(...request);
      response.then(count).catch(fail);
      return response;
    };
  });

  const start = async () => {
    if (!window.WebAssembly) throw new Error("WebAssembly is switched off");
    const [code, python] = await Promise.all([
      fetch(urlOf("raftkv.zip")).then((response) => response.arrayBuffer()),
      import(new URL("pyodide.mjs", urlOf(".wasm"))).then(({ loadPyodide }) => loadPyodide()),
    ]);
    setText(stage, "Electing the first leader …");
    await new Promise((resume) => setTimeout(resume));
    python.FS.writeFile("/raftkv.zip", new Uint8Array(code));
    python.pyimport("sys").path.insert(0, "/raftkv.zip");
    return python.pyimport("raftkv.tools.playground.browser").BrowserSession();
  };

  // The session ends with the page, so the tab's storage carries it over a reload.
  const STORAGE_KEY = `raftkv playground ${location.pathname}`;

  const forget = () => {
    try {
      sessionStorage.removeItem(STORAGE_KEY);
    } catch {
      // Without storage, there is nothing to forget.
    }
  };

  const store = (session) => {
    const saved = document.body.dataset.mode === "home" ? "" : session.save();
    forget(); // an older session must not stay if this one exceeds the quota
    try {
      sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ hash: location.hash, saved }));
    } catch {
      // Without storage, a reload opens the link in the address.
    }
  };

  const visit = performance.getEntriesByType("navigation")[0]?.type;
  if (visit !== "reload" && visit !== "back_forward") forget();
  addEventListener("hashchange", forget);

  /** Removes what `store` has saved, and returns it if this page continues the one that has stored it; else null. */
  const takeStored = () => {
    try {
      const { hash, saved } = JSON.parse(sessionStorage.getItem(STORAGE_KEY));
      // A reload has the address from when it began, and the old page may have changed its address after that.
      return typeof saved === "string" && (visit === "reload" || hash === location.hash) ? saved : null;
    } catch {
      return null;
    } finally {
      forget();
    }
  };

  const ADDRESS_INTERVAL_MS = 400; // browsers refuse more frequent changes
  let actions = 0;
  let inAddress = "";
  let writtenAt = -Infinity;

  /** The address links to the run, for a bookmark or another tab. Browsers list each address in their history, so mere passing of time does not change it. */
  const updateAddress = (session, { time, playground }) => {
    const state = JSON.stringify([actions, playground.requests, raft.cluster.events.at(-1)?.number, playground.rate ? null : time]);
    if (state === inAddress || playground.is_replaying || performance.now() - writtenAt < ADDRESS_INTERVAL_MS) return;
    [inAddress, writtenAt] = [state, performance.now()];
    if (document.body.dataset.mode === "home") return history.replaceState(null, "", location.pathname);
    const link = session.link();
    if (link) history.replaceState(null, "", raft.linkTo(link));
  };

  try {
    const session = await Promise.race([start(), failure]);
    const saved = takeStored();
    const isRestored = saved === "" || (saved !== null && session.restore(saved));
    raft.on("received", (moment) => updateAddress(session, moment));
    addEventListener("pagehide", () => store(session));
    document.addEventListener("visibilitychange", () => store(session)); // a browser may discard a hidden page without `pagehide`
    return {
      isRestored,
      view: (known) => JSON.parse(session.view(JSON.stringify(known))),
      act: (action) => {
        actions++;
        return JSON.parse(session.act(JSON.stringify(action)));
      },
      explain: (error) => {
        reportError(error);
        return "The playground has failed. Reload the page.";
      },
    };
  } finally {
    window.fetch = plainFetch;
    loading.remove();
  }
};
