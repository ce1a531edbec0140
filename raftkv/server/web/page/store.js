// Reads the stored data through etcd's JSON API, as any client does, and keeps the panel that shows them up to date.
// Keys and values are strings with one character for each byte. A range is [start, end], and its end may be null.
"use strict";
(() => {
  const { element, setText } = raft;
  const INTERVAL_MS = 1000;
  const REST_FACTOR = 4; // after a slow update the page rests so many times as long, to leave the node to its clients
  const OLD_MS = 3000; // older data are shown with their time
  const TIMEOUT_MS = 30_000;
  const RIGHTS_KEPT_MS = 5000;
  const PAGE_ROWS = 20;
  const ENDING_BYTES = 24;
  const PERMISSION_DENIED = 7;
  const EVERYTHING = [["\0", null]];

  // ---- bytes ---------------------------------------------------------------------------------------------------------

  const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
  const bytesOf = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");
  const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");
  const escaped = (bytes) => bytes.replace(/[^]/g, (byte) => `\\x${hex(byte)}`);

  /** The text of UTF-8; null for other bytes. */
  const textOf = (bytes) => {
    try {
      return decoder.decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
    } catch {
      return null;
    }
  };

  /** Bytes in one line, with \xff for those that can't be seen. Different keys never look alike for that reason. */
  const nameOf = (bytes) => {
    const plain = bytes.replace(/\\(?=x[0-9a-f]{2})/gi, escaped);
    return textOf(plain)?.replace(/\p{C}/gu, (letter) => escaped(bytesOf(letter))) ?? plain.replace(/[^ -~]/g, escaped);
  };

  /** Where the character begins that has the byte at this position. A split character would not be UTF-8. */
  const startOfCharacter = (bytes, position) => {
    let start = position;
    while (start > position - 3 && /[\x80-\xbf]/.test(bytes[start])) start--;
    return start;
  };

  /** Like `nameOf`, for at most `limit` bytes and an ellipsis. */
  const short = (bytes, limit = 80) => (bytes.length <= limit ? nameOf(bytes) : `${nameOf(bytes.slice(0, startOfCharacter(bytes, limit)))}…`);

  /**
   * Returns a function that gives the text for one of these names, which are shown together. A long name loses its
   * middle, unless it would then look like another one.
   */
  const labelsOf = (names, limit = 80) => {
    const abridged = (name) =>
      name.length <= limit + ENDING_BYTES ? nameOf(name) : short(name, limit) + nameOf(name.slice(startOfCharacter(name, name.length - ENDING_BYTES)));
    const alike = Map.groupBy(new Set(names), abridged);
    return (name) => (alike.get(abridged(name)).length > 1 ? nameOf(name) : abridged(name));
  };

  /** The reverse of `nameOf`. */
  const keyOf = (name) => bytesOf(name).replace(/\\x([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

  /** The end of the range of all keys with this prefix. */
  const endOf = (prefix) => {
    const stem = prefix.replace(/\xff+$/, "");
    return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : null;
  };

  // ---- calls ---------------------------------------------------------------------------------------------------------

  let update = 0; // the number of the latest update; the calls of earlier ones fail
  class Superseded extends Error {}

  const ask = async (path, options) => {
    const own = update;
    const response = await raft.fetch(path, { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const content = await response.json();
    if (own !== update) throw new Superseded();
    if (response.ok) return content;
    throw Object.assign(new Error((content.message ?? content.error).replace(/^etcdserver: /, "")), { isDenied: content.code === PERMISSION_DENIED });
  };

  const call = (path, request) => ask(`v3/${path}`, { method: "POST", body: JSON.stringify(request) });

  /** Reads this node's own copy, which works without a leader too. */
  const read = async (request) => {
    const { header, kvs = [], count = 0 } = await call("kv/range", { serializable: true, ...request });
    const items = kvs.map((item) => ({
      key: atob(item.key),
      value: atob(item.value ?? ""),
      created: Number(item.create_revision),
      modified: Number(item.mod_revision),
      version: Number(item.version),
      lease: item.lease,
    }));
    return { revision: Number(header.revision), items, count: Number(count) };
  };

  const readRange = ([start, end], options) => read({ key: btoa(start), range_end: btoa(end ?? "\0"), ...options });

  // ---- rights --------------------------------------------------------------------------------------------------------

  let readable = null; // sorted ranges that do not touch each other
  let rightsReadAt = -Infinity;

  const isBefore = (key, end) => end === null || key < end;

  /** A node refuses a whole range if the user may not read a part of it. So the page asks only for the other parts. */
  const readRights = async () => {
    const { roles = [] } = await call("auth/user/get", { name: raft.user });
    if (roles.includes("root")) return EVERYTHING;
    const permissions = (await Promise.all(roles.map((role) => call("auth/role/get", { role })))).flatMap(({ perm = [] }) => perm);
    const ranges = permissions
      .filter(({ permType }) => permType !== "WRITE")
      .map(({ key = "", range_end = "" }) => [atob(key) || "\0", atob(range_end) || `${atob(key)}\0`])
      .map(([start, end]) => [start, end === "\0" ? null : end])
      .sort(([a], [b]) => (a < b ? -1 : 1));
    const merged = [];
    for (const [start, end] of ranges) {
      const last = merged.at(-1);
      if (!last || (last[1] !== null && last[1] < start)) merged.push([start, end]);
      else if (last[1] !== null && isBefore(last[1], end)) last[1] = end;
    }
    return merged;
  };

  /** Rights can be read only while there is a leader. So those that are known serve until new ones have arrived. */
  const followRights = async () => {
    if (!raft.user) readable = EVERYTHING;
    else if (!readable) readable = await readRights();
    else if (performance.now() - rightsReadAt > RIGHTS_KEPT_MS) readRights().then((ranges) => (readable = ranges), () => {});
    else return;
    rightsReadAt = performance.now();
  };

  /** The parts of a range that the user may read. */
  const partsOf = ([start, end]) =>
    readable.map(([from, to]) => [from > start ? from : start, to !== null && isBefore(to, end) ? to : end]).filter(([from, to]) => isBefore(from, to));

  // ---- the panel -----------------------------------------------------------------------------------------------------

  const place = document.getElementById("store");
  const tabs = element("div", { class: "tabs" });
  const standing = element("span", { class: "scale" });
  const problem = element("p", { role: "alert" });
  place.append(element("div", { class: "heading" }, tabs, standing), problem);
  const panels = [];
  let shown = null;
  let timer = 0;
  let standingTimer = 0;
  let isAdmitted = false;
  let revision = 0;

  /**
   * Returns a function that tells how long to rest after work that began at `started`. Only work that is slow twice in
   * a row earns a long rest: a node that was paused is slow once, and is not busy.
   */
  const pacer = (factor) => {
    let previous = 0;
    return (started) => {
      const duration = performance.now() - started;
      const rest = factor * Math.min(duration, previous);
      previous = duration;
      return rest;
    };
  };
  const restAfter = pacer(REST_FACTOR);

  const drawStanding = () => {
    const { readAt } = shown;
    const freshMs = readAt + OLD_MS - Date.now();
    const isOld = freshMs <= 0;
    clearTimeout(standingTimer);
    if (freshMs > 0) standingTimer = setTimeout(drawStanding, freshMs);
    standing.classList.toggle("old", isOld);
    setText(standing, isOld ? `this node's copy, as of ${new Date(readAt).toLocaleTimeString([], { hourCycle: "h23" })}` : revision ? `this node's copy, at revision ${revision}` : "");
  };

  /** Asks at once and then regularly, but not while the page can't be seen. A watch would bring every write of a busy cluster. */
  const refresh = async () => {
    clearTimeout(timer);
    const [own, started] = [++update, performance.now()];
    if (!isAdmitted || document.hidden) return;
    try {
      await followRights();
      const [part] = readable;
      const rights = JSON.stringify(readable);
      const panel = shown;
      revision = part ? (await read({ key: btoa(part[0]), count_only: true })).revision : 0;
      const readAt = await panel.update(`${revision} ${rights}`, rights);
      if (own !== update) return;
      panel.readAt = Number.isFinite(readAt) ? readAt : Date.now();
      setText(problem, "");
    } catch (error) {
      if (own !== update) return;
      if (error.isDenied) readable = null;
      setText(problem, `Not up to date: ${raft.reasonOf(error)}.`);
    }
    drawStanding();
    timer = setTimeout(refresh, Math.max(INTERVAL_MS, restAfter(started)));
  };

  const show = (panel) => {
    shown = panel;
    for (const each of panels) {
      each.content.hidden = each !== panel;
      each.tab.setAttribute("aria-pressed", each === panel);
    }
    drawStanding();
    refresh();
  };

  const admit = (isAllowed) => {
    if (isAllowed === isAdmitted) return;
    [isAdmitted, readable, place.hidden] = [isAllowed, null, !isAllowed];
    revision = 0;
    for (const text of [standing, problem]) setText(text, "");
    for (const panel of panels) {
      panel.readAt = undefined;
      panel.clear();
    }
    refresh();
  };
  place.hidden = true;
  let leadership = "";
  raft.on("received", () => {
    const leader = raft.leader();
    const before = leadership;
    leadership = `${leader?.id} ${leader?.serving}`;
    if (!isAdmitted) admit(true);
    else if (leadership !== before) refresh(); // a call may wait for the old leader, or rest after its timeout
  });
  raft.on("lost", () => (leadership = "")); // so that the node's return causes an update
  raft.on("logout", () => admit(false));
  document.addEventListener("visibilitychange", refresh);

  // ---- tables with pages ---------------------------------------------------------------------------------------------

  const makeTable = (title, columns) => {
    const turn = (pages) => () => ((table.page += pages), refresh());
    const button = (text, pages) => element("button", { type: "button", class: "link", onclick: turn(pages) }, text);
    const table = { page: 0, note: element("span", { class: "scale" }), body: element("tbody"), back: button("‹ Previous", -1), forth: button("Next ›", 1) };
    table.pager = element("p", { class: "pager", hidden: true }, table.back, table.forth);
    table.grid = element("table", {}, element("thead", {}, element("tr", {}, columns.map((text) => element("th", { scope: "col" }, text)))), table.body);
    table.content = element("div", {}, element("div", { class: "heading" }, element("h3", {}, title, " ", table.note), table.pager), table.grid);
    return table;
  };

  const pageOf = (table, all) => {
    table.page = Math.max(0, Math.min(table.page, Math.ceil(all.length / PAGE_ROWS) - 1));
    [table.back.disabled, table.forth.disabled] = [table.page === 0, (table.page + 1) * PAGE_ROWS >= all.length];
    [table.pager.hidden, table.grid.hidden] = [all.length <= PAGE_ROWS, !all.length];
    return all.slice(table.page * PAGE_ROWS, (table.page + 1) * PAGE_ROWS);
  };

  raft.store = {
    hex,
    textOf,
    nameOf,
    keyOf,
    endOf,
    ask,
    call,
    read,
    readRange,
    partsOf,
    refresh,
    makeTable,
    pageOf,
    short,
    labelsOf,
    pacer,
    isLimited: () => readable !== EVERYTHING,

    /** A lease's id in hexadecimal, as etcdctl and the keys of locks have it. */
    leaseName: (id) => BigInt(id).toString(16),

    /** Seconds in words. */
    duration(seconds) {
      if (seconds < 120) return `${seconds} s`;
      return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
    },

    /** "1 key", "1,000 keys" */
    counted: (count, noun) => `${count.toLocaleString()} ${noun}${count === 1 ? "" : "s"}`,

    /**
     * Adds a tab, and returns a function that shows it. `update(state, rights)` reads and draws. `rights` changes when
     * the user's rights do, and `state` also when the keys do. If `update` draws data that it has read earlier, it
     * returns that time, by `Date.now()`. `clear` forgets all that the user has seen.
     */
    addPanel(title, content, update, clear) {
      const panel = { content, update, clear, tab: element("button", { type: "button", onclick: () => show(panel) }, title) };
      panels.push(panel);
      tabs.append(panel.tab);
      place.append(content);
      show(panels[0]);
      return () => show(panel);
    },
  };
})();
