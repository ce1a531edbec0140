// What takes the space, as bars. The node reads each key with the prefix (raftkv/server/services/kv/space.py), so the page asks seldom.
"use strict";
(() => {
  const { element, setText, store } = raft;
  const REST_FACTOR = 30;
  const parts = store.makeTable("Largest", ["Name", "Share", "Keys", "Size"]);
  const quotas = store.makeTable("Quotas", ["Prefix", "Used", "When full", "Size"]);
  const path = element("p", { class: "path" });
  let prefix = "";
  let usage = null;
  let readAt = 0;
  let readWith = null; // the user's rights at that time
  let keptUntil = 0;
  const restAfter = store.pacer(REST_FACTOR);

  const sizeOf = (bytes) => {
    const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
    return `${+(bytes / 1024 ** power).toFixed(1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
  };

  const open = (name) => () => {
    [prefix, usage, parts.page] = [name, null, 0];
    store.refresh();
  };
  const link = (name, text) => element("button", { type: "button", class: "link", onclick: open(name) }, text);

  /** The rows are made only if the names change: a row that is drawn anew loses the focus. */
  const fill = (table, rows) => {
    const shown = store.pageOf(table, rows);
    const labelOf = store.labelsOf(shown.map(({ title }) => title));
    const row = ({ name, title, opens }) =>
      element(
        "tr",
        {},
        element("th", { scope: "row" }, opens ? link(name, labelOf(title)) : labelOf(title)),
        element("td", {}, element("progress", { "aria-label": labelOf(title) })),
        element("td", { "data-label": table === parts ? "Keys" : "When full" }),
        element("td", { "data-label": "Size" }),
      );
    raft.redraw(table.body, [prefix, ...shown.map(({ name }) => name)], () => shown.map(row));
    shown.forEach(({ share, isTight = false, texts }, n) => {
      const [, bar, ...cells] = table.body.rows[n].cells;
      bar.firstChild.value = share;
      bar.classList.toggle("tight", isTight);
      texts.forEach((text, column) => setText(cells[column], text));
    });
  };

  const partRow = ({ name: encoded, keys, size }) => {
    const name = atob(encoded);
    const title = name.slice(prefix.length) || name;
    return { name, title, opens: name !== prefix && /[/:]$/.test(name), share: size / usage.size, texts: [keys.toLocaleString(), sizeOf(size)] };
  };

  const quotaRow = ({ prefix: encoded, size, max_bytes: limit, evict }) => {
    const [name, share] = [atob(encoded), size / limit];
    return { name, title: name, opens: true, share, isTight: !evict && share > 0.8, texts: [evict ? "evicts" : "refuses", `${sizeOf(size)} of ${sizeOf(limit)}`] };
  };

  const draw = () => {
    const hadFocus = content.contains(document.activeElement);
    const found = [...prefix.matchAll(/[^/:]*[/:]|[^/:]+/g)];
    const labelOf = store.labelsOf(found.map(([step]) => step));
    const steps = found.map(({ 0: step, index }) => link(prefix.slice(0, index) + step, labelOf(step)));
    raft.redraw(path, [prefix], () => [link("", "All keys"), ...steps]);
    setText(parts.note, usage ? `${store.counted(usage.keys, "key")}, ${sizeOf(usage.size)}${store.isLimited() ? ` that ${raft.user} may read` : ""}` : "");
    setText(quotas.note, usage && !usage.quotas.length ? "none" : "");
    fill(parts, usage?.parts.map(partRow) ?? []);
    fill(quotas, usage?.quotas.map(quotaRow) ?? []);
    // The button that opened a folder is gone. The end of the path names that folder.
    if (hadFocus && !content.contains(document.activeElement)) path.lastElementChild.focus();
  };

  const update = async (_, rights) => {
    const started = performance.now();
    if (!usage || started >= keptUntil || rights !== readWith) {
      usage = await store.ask(`usage.json?prefix=${prefix.replace(/[^]/g, (byte) => `%${store.hex(byte)}`)}`);
      [readAt, readWith] = [Date.now(), rights];
      keptUntil = started + restAfter(started);
    }
    draw();
    return readAt;
  };

  const content = element("div", { class: "usage" }, path, parts.content, quotas.content);
  store.addPanel("Usage", content, update, () => {
    [prefix, usage] = ["", null];
    draw();
  });
})();
