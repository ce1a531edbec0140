// The keys as a tree, in which "/" ends the name of a folder. Only one page of each open folder is read.
"use strict";
(() => {
  const { element, setText, store } = raft;
  const PAGE_ROWS = 50;
  const NAME_MAX = 200;

  const countOf = async (range) => {
    const parts = await Promise.all(store.partsOf(range).map((part) => store.readRange(part, { count_only: true })));
    return parts.reduce((sum, { count }) => sum + count, 0);
  };

  const firstOf = async (range, limit) => {
    const found = [];
    for (const part of store.partsOf(range)) {
      if (found.length < limit) found.push(...(await store.readRange(part, { keys_only: true, limit: limit - found.length })).items);
    }
    return found;
  };

  /** The keys and folders under a prefix, from `start` on: a page and one more. It jumps over the keys of large folders. */
  const listOf = async (prefix, start) => {
    const rows = [];
    while (start !== null && rows.length <= PAGE_ROWS) {
      const items = await firstOf([start, store.endOf(prefix)], PAGE_ROWS + 1);
      for (const { key, lease } of items) {
        const path = key.slice(0, key.indexOf("/", prefix.length) + 1);
        if (!path) rows.push({ path: key, lease });
        else if (rows.at(-1)?.path === path) rows.at(-1).count++;
        else rows.push({ path, count: 1 });
      }
      if (items.length <= PAGE_ROWS) break;
      const last = rows.at(-1);
      start = last.count ? store.endOf(last.path) : `${last.path}\0`;
      if (last.count) last.count = Math.max(last.count, await countOf([last.path, start]));
    }
    return rows;
  };

  class Folder {
    /** The names of the rows leave out the first `known` bytes. */
    constructor(prefix, known) {
      Object.assign(this, { prefix, known, starts: [prefix], rows: new Map(), next: null, state: "" });
      const button = (text, onclick) => element("button", { type: "button", class: "link", onclick }, text);
      this.list = element("ul");
      this.back = button("‹ Previous", () => this.turn(this.starts.slice(0, -1)));
      this.forth = button("Next ›", () => this.turn([...this.starts, this.next]));
      this.page = element("span");
      this.pager = element("p", { class: "pager", hidden: true }, this.back, this.page, this.forth);
      this.content = element("div", {}, this.pager, this.list);
    }

    turn(starts) {
      if (!this.state) return; // the page before is still being read
      [this.starts, this.state] = [starts, ""];
      store.refresh();
    }

    makeRow({ path, count }) {
      const row = { path, name: path.slice(this.known) || path, label: element("span", { class: "key" }), note: element("span", { class: "scale" }), folder: null };
      const choose = () => (count ? this.toggle(row) : selectKey(path), store.refresh(), drawSelection());
      row.button = element("button", { type: "button", "aria-expanded": count && "false", onclick: choose }, row.label, row.note);
      row.item = element("li", {}, row.button);
      if (!count) keyOfButton.set(row.button, path);
      return row;
    }

    toggle(row) {
      row.folder?.content.remove();
      row.folder = row.folder ? null : new Folder(row.path, row.path.length);
      row.button.setAttribute("aria-expanded", Boolean(row.folder));
      if (row.folder) row.item.append(row.folder.content);
    }

    draw(found) {
      const isFirst = !this.rows.size;
      const rows = new Map(found.slice(0, PAGE_ROWS).map((each) => [each.path, this.rows.get(each.path) ?? this.makeRow(each)]));
      for (const [path, row] of this.rows) if (!rows.has(path)) row.item.remove();
      const labelOf = store.labelsOf([...rows.values()].map(({ name }) => name), NAME_MAX);
      // Rows that stay are not moved, so they keep the focus.
      [...rows.values()].forEach(({ item, name, label, note }, n) => {
        if (this.list.children[n] !== item) this.list.insertBefore(item, this.list.children[n] ?? null);
        setText(label, labelOf(name));
        setText(note, found[n].count?.toLocaleString() ?? (found[n].lease ? "lease" : ""));
      });
      [this.rows, this.next] = [rows, found[PAGE_ROWS]?.path ?? null];
      [this.back.disabled, this.forth.disabled] = [this.starts.length === 1, this.next === null];
      this.pager.hidden = this.back.disabled && this.forth.disabled;
      setText(this.page, `page ${this.starts.length}`);
      const opened = found.length === 1 ? found[0] : found.find(({ path, count }) => count && store.value.key()?.startsWith(path));
      if (isFirst && opened?.count && rows.has(opened.path)) this.toggle(rows.get(opened.path));
      drawSelection();
    }

    async update(state) {
      const updateOpen = (rows) => Promise.all(rows.map((row) => row.folder.update(state)));
      const open = [...this.rows.values()].filter((row) => row.folder);
      const updateOwn = async () => {
        if (state === this.state) return;
        let found = await listOf(this.prefix, this.starts.at(-1));
        while (!found.length && this.starts.length > 1) {
          this.starts.pop(); // the keys of the last page have been deleted
          found = await listOf(this.prefix, this.starts.at(-1));
        }
        this.draw(found);
        this.state = state;
        await updateOpen([...this.rows.values()].filter((row) => row.folder && !open.includes(row)));
      };
      await Promise.all([updateOwn(), updateOpen(open)]);
    }
  }

  const keyOfButton = new WeakMap();
  const search = element("input", { type: "search", placeholder: "Keys that begin with …", "aria-label": "Prefix", autocomplete: "off", spellcheck: "false" });
  const total = element("p", { class: "scale" });
  const tree = element("div", { class: "tree" });
  let root = null;

  const drawSelection = () => {
    for (const button of tree.querySelectorAll("li > button")) button.setAttribute("aria-current", keyOfButton.get(button) === store.value.key());
  };

  const keyInUrl = () => store.keyOf(new URLSearchParams(location.hash.slice(1)).get("key") ?? "") || null;

  const selectKey = (key) => {
    store.value.select(key);
    if (key !== keyInUrl()) history.pushState(null, "", `#key=${encodeURIComponent(store.nameOf(key)).replaceAll("%2F", "/")}`);
  };

  const begin = () => {
    root = new Folder(store.keyOf(search.value), 0);
    tree.replaceChildren(root.content);
    setText(total, "");
  };
  search.addEventListener("input", () => (begin(), store.refresh()));

  const updateTotal = async () => {
    const count = await countOf([root.prefix, store.endOf(root.prefix)]);
    setText(total, `${store.counted(count, "key")}${root.prefix ? " with this prefix" : ""}${store.isLimited() ? ` that ${raft.user} may read` : ""}`);
  };

  const show = store.addPanel(
    "Keys",
    element("div", { class: "keys" }, element("div", { class: "browser" }, search, total, tree), store.value.content),
    (state) => Promise.all([store.value.update(), state !== root.state && updateTotal(), root.update(state)]),
    () => followUrl(),
  );

  /** Selects the key that the URL names, or none, and lists the keys with this prefix. The key's folders open. */
  const followUrl = (prefix = "") => {
    search.value = store.nameOf(prefix);
    begin();
    store.value.select(keyInUrl());
  };
  addEventListener("hashchange", () => (followUrl(), show()));

  /** Goes to a key from another panel, and lists the keys beside it. */
  store.showKey = (key) => {
    selectKey(key);
    followUrl(key.slice(0, key.lastIndexOf("/") + 1) || key);
    show();
    search.focus();
  };
})();
