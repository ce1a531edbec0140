// Locks, elections and leases. A client that holds or awaits a lock or an election has the key <name>/<its lease in
// hexadecimal> (raftkv/common/protocol/lock_keys.py), so the page finds them among the keys of the leases.
"use strict";
(() => {
  const { element, setText, redraw, store } = raft;
  const { makeTable, pageOf, short, labelsOf } = store;
  const SEARCHED_AT_ONCE = 100; // leases in one update, besides those that are shown
  const CALLS_AT_ONCE = 3; // a browser has six connections, which the picture of the cluster needs too
  const KEYS_SHOWN = 3;
  const MANY_KEYS = 1000;
  const MANY_KEYS_KEPT_MS = 60_000; // a lease's keys come in one response, however many they are

  /** id -> {id, ttl, left, askedAt, keys, keyCount, names, process, state, listedAt} */
  let leases = new Map();
  let examinedWith = null; // the user's rights, which decide what `leases` knows

  const eachOf = async (items, work) => {
    const rest = items.values();
    await Promise.all(Array.from({ length: CALLS_AT_ONCE }, async () => { for (const item of rest) await work(item); }));
  };

  const examine = async (lease, state) => {
    const isCostly = lease.keyCount > MANY_KEYS && performance.now() - lease.listedAt < MANY_KEYS_KEPT_MS;
    const wantsKeys = lease.state !== state && !isCostly;
    const ask = (keys) => store.call("lease/timetolive", { ID: lease.id, keys, process: keys });
    const response = await ask(wantsKeys).catch((error) => {
      if (!error.isDenied) throw error;
      return ask(false); // it has got another user's key since it was listed, and the next list will lack it
    });
    Object.assign(lease, { ttl: Number(response.grantedTTL ?? 0), left: Number(response.TTL ?? 0), askedAt: performance.now() });
    if (!wantsKeys) return;
    const keys = (response.keys ?? []).map(atob);
    const ending = `/${store.leaseName(lease.id)}`;
    const names = keys.filter((key) => key.endsWith(ending)).map((key) => key.slice(0, -ending.length));
    Object.assign(lease, { state, names, process: atob(response.process ?? ""), keys: keys.slice(0, KEYS_SHOWN), keyCount: keys.length, listedAt: performance.now() });
  };

  /** The kind of a lock, its first clients in the order in which they came, and their number. The node decides which keys are clients. */
  const lineOf = (name) => store.ask(`lock.json?name=${name.replace(/[^]/g, (byte) => `%${store.hex(byte)}`)}`);

  /** A semaphore, or a lock for readers and writers, has two lines: <name>/holders and <name>/queue. */
  const allLocks = () => {
    const names = new Set([...leases.values()].flatMap((lease) => lease.names ?? []));
    const isQueue = (name) => name.endsWith("/queue") && names.has(name.replace(/queue$/, "holders"));
    return [...names].filter((name) => !isQueue(name)).sort();
  };

  const readLock = async (name) => {
    const line = await lineOf(name);
    if (!name.endsWith("/holders")) {
      const clients = line.clients.map((item, n) => ({ ...item, place: n }));
      return { name, kind: line.kind, verb: line.kind === "election" ? "leads" : "holds", clients, count: line.count };
    }
    const queue = await lineOf(name.replace(/holders$/, "queue"));
    const clients = [...line.clients.map((item) => ({ ...item, place: 0 })), ...queue.clients.map((item, n) => ({ ...item, place: n + 1 }))];
    return { name: name.slice(0, -"/holders".length), kind: "shared lock", verb: "holds", clients, count: line.count + queue.count };
  };

  // ---- drawing -------------------------------------------------------------------------------------------------------

  const lockTable = makeTable("Locks and elections", ["Name", "Client", "State", "Value", "Time left"]);
  const leaseTable = makeTable("Leases", ["Lease", "Keys", "Time left"]);

  const cell = (...content) => element("td", {}, content);
  const timeCell = (id) => element("td", { class: "left", "data-label": "Time left", "data-lease": id });
  const processOf = (id) => leases.get(id)?.process;
  const drawProcess = (id) => (processOf(id) ? element("span", { class: "process" }, store.nameOf(processOf(id)), " ") : null);
  const keyButton = (key, label) => element("button", { type: "button", class: "link", onclick: () => store.showKey(key) }, label);

  const lockRows = ({ kind, verb, clients, count }, label) => [
    ...clients.map(({ lease, value, place }, n) =>
      element(
        "tr",
        { class: n ? "further" : "" },
        element("th", { scope: "row" }, n ? element("span", { class: "hidden" }, label) : [label, " ", element("span", { class: "scale" }, kind)]),
        cell(drawProcess(lease), element("code", {}, lease ? store.leaseName(lease) : "none")),
        element("td", { class: place ? "waits" : "holds" }, place ? `waits (${place})` : verb),
        element("td", { "data-label": "Value" }, value ? short(atob(value)) : null),
        timeCell(lease),
      ),
    ),
    ...(count > clients.length ? [element("tr", { class: "further" }, cell(), element("td", { colspan: 4, class: "waits" }, `and ${store.counted(count - clients.length, "more client")}`))] : []),
  ];

  const leaseRow = ({ id, keys = [], keyCount = 0 }, labelOf) => {
    const words = keyCount > keys.length ? `and ${(keyCount - keys.length).toLocaleString()} more` : keyCount ? "" : "none";
    const keysCell = element("td", { class: "of-lease", "data-label": "Keys" }, keys.map((key) => keyButton(key, labelOf(key))), element("span", { class: "scale" }, words));
    return element("tr", {}, element("th", { scope: "row" }, drawProcess(id), element("code", {}, store.leaseName(id))), keysCell, timeCell(id));
  };

  /** Apart from the rest, which changes seldom: a row that is drawn anew loses the focus and the selected text. */
  const drawTimes = () => {
    for (const place of content.querySelectorAll(".left")) {
      const { left, ttl } = leases.get(place.dataset.lease) ?? {};
      setText(place, left === undefined ? "" : left < 0 ? "ended" : `${store.duration(left)} of ${store.duration(ttl)}`);
    }
  };

  const clear = () => {
    leases = new Map();
    for (const table of [lockTable, leaseTable]) {
      redraw(table.body, null, () => []);
      setText(table.note, "");
    }
  };

  const update = async (state, rights) => {
    if (rights !== examinedWith) leases = new Map();
    examinedWith = rights;
    const hasLeader = Boolean(raft.leader());
    noLeader.hidden = hasLeader;
    for (const table of [lockTable, leaseTable]) table.content.hidden = !hasLeader;
    if (!hasLeader) return clear();
    const started = performance.now();
    const { leases: listed = [], omitted } = await store.call("lease/leases", { may_omit_deadlines: true });
    const ids = listed.map(({ ID }) => ID).sort();
    leases = new Map(ids.map((id) => [id, leases.get(id) ?? { id, askedAt: -1 }]));
    const examineAll = (some) => eachOf([...new Set(some)].filter((lease) => lease?.askedAt < started), (lease) => examine(lease, state));
    const shown = pageOf(leaseTable, [...leases.values()]);
    const outdated = [...leases.values()].filter((lease) => lease.state !== state).sort((a, b) => a.askedAt - b.askedAt);
    await examineAll([...shown, ...outdated.slice(0, SEARCHED_AT_ONCE)]);

    const names = allLocks();
    const locks = new Map(pageOf(lockTable, names).map((name) => [name, null]));
    await eachOf([...locks.keys()], async (name) => locks.set(name, await readLock(name)));
    await examineAll([...locks.values()].flatMap(({ clients }) => clients.map(({ lease }) => leases.get(lease))));

    const searched = [...leases.values()].filter((lease) => lease.state).length;
    setText(lockTable.note, `${names.length ? names.length.toLocaleString() : "none"}${searched < ids.length ? ` in the ${searched.toLocaleString()} leases searched so far` : ""}`);
    const readable = store.isLimited() ? ` that ${raft.user} may read` : "";
    const others = omitted ? `, apart from ${readable ? "" : `${Number(omitted).toLocaleString()} `}keys with a time to live` : "";
    setText(leaseTable.note, `${ids.length ? ids.length.toLocaleString() : "none"}${readable}${others}`);
    const processes = [...locks.values()].map(({ clients }) => clients.map(({ lease }) => processOf(lease)));
    const lockLabelOf = labelsOf([...locks.values()].map(({ name }) => name));
    const keyLabelOf = labelsOf(shown.flatMap(({ keys = [] }) => keys));
    redraw(lockTable.body, [...locks.values(), processes], () => [...locks.values()].flatMap((lock) => lockRows(lock, lockLabelOf(lock.name))));
    redraw(leaseTable.body, shown.map(({ id, keys, keyCount }) => [id, keys, keyCount, processOf(id)]), () => shown.map((lease) => leaseRow(lease, keyLabelOf)));
    drawTimes();
  };

  const noLeader = element("p", { hidden: true }, "Showing locks and leases needs a leader. They will appear when this node can reach one.");
  const content = element("div", { class: "locks" }, noLeader, lockTable.content, leaseTable.content);
  store.addPanel("Locks and leases", content, update, clear);
})();
