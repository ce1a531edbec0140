// The state of the cluster, and what the scripts of the page share: the object `raft`.
"use strict";
(() => {
  const EVENTS_MAX = 500;
  const SVG = new Set(["svg", "g", "circle", "path", "line", "text", "tspan", "rect", "defs", "marker", "title"]);

  const { recording, data, kinds, changes, explanations } = JSON.parse(document.getElementById("data").textContent);
  const listeners = { received: [], moment: [], event: [], select: [], reset: [], logout: [], findings: [], lost: [] };
  const cluster = { run: "", time: 0, members: new Map(), events: [], traffic: [] };
  let accepted = 0; // when the latest moment came, on the browser's clock
  let lastEvent = -1;
  let epoch = 0; // the time of day at which the cluster's clock was 0, in seconds
  let token = "";
  let opener = null;
  const drawn = new WeakMap();

  const tell = (kind, ...values) => {
    for (const listener of listeners[kind]) {
      try {
        listener(...values);
      } catch (error) {
        reportError(error); // the other parts of the page go on
      }
    }
  };

  window.raft = {
    kind: document.documentElement.dataset.kind,
    recording,
    data,
    /** What the paper and the code say about events (raftkv/server/web/paper.py). */
    explanations,
    cluster,
    selection: null,
    /** The name of the user who has logged in; empty if the cluster has not asked for one. */
    user: "",
    /** How many seconds of the cluster pass in one of the reader's; a replay changes it, and 0 stops the clock. */
    speed: 1,

    /** The cluster's time now. It runs on for at most a second after the latest moment. */
    now: () => cluster.time + Math.min((performance.now() - accepted) / 1000, 1) * raft.speed,

    /** Calls `listener` for each moment that is "received" from the server, and for each "moment" that is shown, "event", "select", "reset" or "logout", for DOCTOR's "findings", and when the server is "lost". */
    on(kind, listener) {
      listeners[kind].push(listener);
    },

    /** Takes the latest findings of DOCTOR. */
    diagnose: (findings) => tell("findings", findings),

    /** Reports that the server does not respond. That lasts until the next moment is received. */
    lose: () => tell("lost"),

    /** Takes the latest ObservedCluster from the server. */
    receive(moment) {
      epoch = Date.now() / 1000 - moment.time;
      raft.accept(moment);
      tell("received", moment);
    },

    /** Takes over what an ObservedCluster (raftkv/server/web/observed.py) says. In a recording it has only the members that changed. */
    accept(moment) {
      if (moment.run !== cluster.run) {
        raft.reset();
        cluster.run = moment.run;
      }
      if (raft.kind !== "recording") {
        const ids = new Set(moment.members.map((member) => member.id));
        for (const id of cluster.members.keys()) if (!ids.has(id)) cluster.members.delete(id);
      }
      for (const member of moment.members) cluster.members.set(member.id, member);
      cluster.time = moment.time;
      cluster.traffic = moment.traffic;
      const events = moment.events.filter((event) => event.number > lastEvent);
      lastEvent = events.at(-1)?.number ?? lastEvent;
      cluster.events.push(...events);
      cluster.events.splice(0, cluster.events.length - EVENTS_MAX);
      accepted = performance.now();
      for (const event of events) tell("event", event);
      tell("moment", moment);
    },

    /** Forgets the cluster, before a replay goes back in time. */
    reset() {
      cluster.members.clear();
      cluster.events.length = 0;
      cluster.traffic = [];
      cluster.time = 0;
      lastEvent = -1;
      tell("reset");
    },

    /** Selects {member: id} or {event: number}, or nothing: null. */
    select(selection) {
      if (selection) opener = document.activeElement;
      raft.selection = selection;
      tell("select", selection);
      // The button that closes an explanation has gone with it, and the focus goes back to where the reader was.
      if (!selection && document.activeElement === document.body) opener?.focus();
      if (!selection) opener = null;
    },

    /**
     * Makes an element. Attributes: `class`, `onclick` and other listeners, `style: {width: "50%"}`; false and null are
     * left out. Children are elements, or texts, which are never markup.
     */
    element(tag, attributes = {}, ...children) {
      const made = SVG.has(tag)
        ? document.createElementNS("http://www.w3.org/2000/svg", tag)
        : document.createElement(tag);
      for (const [name, value] of Object.entries(attributes ?? {})) {
        if (value === null || value === undefined || value === false) continue;
        if (name === "style") for (const [key, text] of Object.entries(value)) made.style.setProperty(key, text);
        else if (name.startsWith("on")) made.addEventListener(name.slice(2), value);
        else made.setAttribute(name, value === true ? "" : value);
      }
      made.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
      return made;
    },

    /** A request to the server that sent the page, with the token of the user who has logged in. */
    fetch(path, options = {}) {
      const headers = new Headers(options.headers);
      headers.set("Raftkv-Page", "1"); // a certificate does not log a page in, so the user has to see the form
      if (token) headers.set("Authorization", token);
      return fetch(path, { cache: "no-store", ...options, headers }).catch((error) => {
        throw error instanceof TypeError ? new Error("the connection has failed") : error;
      });
    },

    /** Why a request has failed. A browser's own text for a timeout is "signal timed out". */
    reasonOf: (error) => (error.name === "TimeoutError" ? "the request has timed out" : error.message),

    /** Later requests of `raft.fetch` carry this token. It lives as long as the page. */
    logIn(user, newToken) {
      [raft.user, token] = [user, newToken];
    },

    /** Forgets the token, and all that its user has seen. */
    logOut() {
      raft.logIn("", "");
      raft.select(null);
      raft.reset();
      tell("logout");
    },

    /** The class of a term's colour. The text beside it always names the term, too. */
    termClass: (term) => `term-${term % 6}`,

    /** "node 2", or "nodes 2, 3". */
    nameNodes: (ids) => `${ids.length === 1 ? "node" : "nodes"} ${ids.join(", ")}`,

    /** The word for a member's role, the same in all parts of the page. A removed leader leads until it steps down. */
    roleOf({ state, role, membership }) {
      if (state === "up" && role === "leader") return role;
      if (membership === "none") return "removed";
      if (state !== "up") return state;
      return membership === "learner" && role === "follower" ? membership : role;
    },

    /** What happened, as a sentence without its end: "Node 2 votes for node 3". */
    describe(event) {
      if (event.details.text) return event.details.text;
      const made = event.kind === "configuration" ? Object.keys(changes).filter((change) => event.details[change]) : [];
      const effects = made.map((change) => changes[change].replace("`members`", raft.nameNodes(event.details[change])));
      if (effects.length) return `Node ${event.member} appends an entry that ${effects.join(" and ")}`;
      const peers = (event.details.peers ?? []).map((id) => `node ${id}`).join(", ");
      const text = (kinds[event.kind] ?? event.kind)
        .replace("`peers`", peers || "others")
        .replace("`peer`", event.peer ? `node ${event.peer}` : "another node");
      if (!event.member || text.startsWith("a client")) return text[0].toUpperCase() + text.slice(1);
      return `Node ${event.member} ${text}`;
    },

    /** A moment for the reader: the time of day, with the date if that is long ago, or in virtual time the seconds since the start. */
    clock(time) {
      if (raft.kind === "recording") return `${time.toFixed(3)} s`;
      if (raft.kind === "playground") return `${time.toFixed(1)} s`;
      const date = new Date((epoch + time) * 1000);
      const day = Date.now() - date > 12 * 3600 * 1000 ? { month: "short", day: "numeric" } : {};
      return date.toLocaleTimeString([], { ...day, hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
    },

    /** Replaces the text of an element if it differs, so that a screen reader isn't told the same again. */
    setText(element, text) {
      if (element.textContent !== text) element.textContent = text;
    },

    /** Replaces the children of an element by those of `make`, unless `content`, any JSON, is the same as last time. */
    redraw(parent, content, make) {
      const text = JSON.stringify(content);
      if (drawn.get(parent) === text) return;
      drawn.set(parent, text);
      parent.replaceChildren(...make());
    },

    /** The member that leads: of several that think so, the one of the latest term. */
    leader(members = cluster.members.values()) {
      const leaders = [...members].filter((member) => member.state === "up" && member.role === "leader");
      return leaders.sort((a, b) => b.term - a.term)[0] ?? null;
    },
  };
})();
