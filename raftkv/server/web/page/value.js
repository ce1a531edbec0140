// Shows one key: its value, revisions and lease, and the earlier values that the cluster still keeps.
"use strict";
(() => {
  const { element, setText, redraw, store } = raft;
  const LETTERS_AT_FIRST = 20_000;
  const VERSIONS_AT_ONCE = 10;
  const INDENT_MAX = 40;

  /** Indents JSON. Its numbers and strings stay as they are written: JSON.parse would round 64-bit integers. */
  const laidOut = (json) => {
    let depth = 0;
    const line = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
    return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
      if (token === "{" || token === "[") return depth++, token + line();
      if (token === "}" || token === "]") return depth--, line() + token;
      return { ",": `,${line()}`, ":": ": " }[token] ?? token.trim();
    });
  };

  const isJson = (text) => {
    try {
      return /^\s*[[{]/.test(text) && Boolean(JSON.parse(text));
    } catch {
      return false;
    }
  };

  const dump = (bytes) =>
    (bytes.match(/[^]{1,16}/g) ?? [])
      .map((row, n) => {
        const digits = row.replace(/[^]/g, store.hex).replace(/.{4}/g, "$& ");
        return `${(16 * n).toString(16).padStart(6, "0")}  ${digits.padEnd(40)} ${row.replace(/[^ -~]/g, ".")}`;
      })
      .join("\n");

  /** [the name of the form, the value in that form] */
  const formOf = (bytes) => {
    const text = store.textOf(bytes);
    if (text === null || /[^\P{Cc}\t\n\r]/u.test(text)) return ["hexadecimal", dump(bytes)];
    return isJson(text) ? ["JSON", laidOut(text)] : ["text", text];
  };

  /** The beginning of a long text. It ends between two characters, although one may consist of many code units. */
  const beginningOf = (text) => {
    if (text.length <= LETTERS_AT_FIRST) return text;
    const { index } = new Intl.Segmenter().segment(text).containing(LETTERS_AT_FIRST);
    return text.slice(0, index || LETTERS_AT_FIRST);
  };

  const drawValue = (bytes) => {
    if (!bytes) return [element("p", { class: "scale" }, "The value is empty.")];
    const [form, text] = formOf(bytes);
    const box = element("pre", { tabindex: 0, class: form }, beginningOf(text));
    const showAll = () => {
      box.textContent = text;
      all.remove();
    };
    const all = element("button", { type: "button", class: "link", onclick: showAll }, "This is the beginning. Show all");
    return [box, element("p", { class: "scale" }, `${store.counted(bytes.length, "byte")}, as ${form} `, text.length > LETTERS_AT_FIRST && all)];
  };

  const drawVersion = (item) => {
    const summary = element("summary", {}, element("span", {}, `revision ${item.modified}`), element("code", {}, store.short(item.value, 200)));
    const version = element("details", {}, summary);
    version.addEventListener("toggle", () => version.append(...drawValue(item.value)), { once: true });
    return version;
  };

  const title = element("h3");
  const value = element("div");
  const facts = element("dl");
  const history = element("div", { class: "history" });
  const historyEnd = element("p", { class: "scale" });
  const older = element("button", { type: "button", class: "link", onclick: () => ((wanted += VERSIONS_AT_ONCE), store.refresh()) }, "Older values");
  const whole = element("div", {}, title, value, facts, element("h4", {}, "Earlier values"), history, historyEnd, older);
  const hint = element("p", { class: "scale" });
  let key = null;
  let wanted = 0;
  let versions = new Map(); // revision -> {item, element}
  let historyDrawn = "";

  const select = (chosen) => {
    [key, wanted, versions, historyDrawn, whole.hidden] = [chosen, VERSIONS_AT_ONCE, new Map(), "", true];
    for (const part of [title, history]) part.replaceChildren();
    for (const part of [value, facts]) redraw(part, null, () => []);
    older.hidden = true;
    setText(historyEnd, "Loading …");
    setText(hint, chosen === null ? "Choose a key to see its value." : "Loading …");
  };

  /** The key at a revision, or now (0). A value is fetched only once, since it may be large. */
  const versionAt = async (revision) => {
    const request = { key: btoa(key), revision };
    const [head] = (await store.read({ ...request, keys_only: true })).items;
    if (!head || versions.has(head.modified)) return versions.get(head?.modified);
    const [item] = (await store.read(request)).items;
    if (item) versions.set(item.modified, { item, element: drawVersion(item) });
    return versions.get(item?.modified);
  };

  /** Each version says when it was written, so the one before it is the key's value just before that revision. */
  const updateHistory = async (latest) => {
    const found = [latest];
    let isCompacted = false;
    try {
      while (found.length <= wanted && found.at(-1).item.version > 1) found.push(await versionAt(found.at(-1).item.modified - 1));
    } catch (error) {
      isCompacted = error.message.includes("compacted");
      if (!isCompacted) throw error;
    }
    versions = new Map(found.map((version) => [version.item.modified, version]));
    history.replaceChildren(...found.slice(1).map((version) => version.element));
    const isFirst = found.at(-1).item.version === 1;
    older.hidden = isFirst || isCompacted;
    setText(historyEnd, isCompacted ? "Older values are no longer kept." : found.length === 1 ? "None: it has not changed since it was created." : "");
  };

  const describeLease = async (id) => {
    if (!id) return "none";
    const left = await store.call("lease/timetolive", { ID: id }).then(({ TTL = 0 }) => `, ${store.duration(Math.max(0, Number(TTL)))} left`, () => "");
    return store.leaseName(id) + left;
  };

  const drawFacts = (item, lease) => {
    const rows = [["Created", `at revision ${item.created}`], ["Changed", `at revision ${item.modified}`], ["Version", `${item.version}`], ["Lease", lease]];
    redraw(facts, rows, () => rows.flatMap(([name, text]) => [element("dt", {}, name), element("dd", {}, text)]));
  };

  const update = async () => {
    if (key === null) return;
    if (!store.partsOf([key, `${key}\0`]).length) {
      select(key);
      return setText(hint, `${raft.user} may not read this key.`);
    }
    const latest = await versionAt(0);
    whole.hidden = !latest;
    setText(hint, latest ? "" : `The key ${store.nameOf(key)} ${versions.size ? "has been deleted" : "does not exist"}.`);
    if (!latest) return;
    const { item } = latest;
    setText(title, store.nameOf(key));
    redraw(value, item.modified, () => drawValue(item.value));
    if (!facts.firstChild) {
      drawFacts(item, item.lease ? store.leaseName(item.lease) : "none");
      value.scrollIntoView({ block: "nearest" }); // on a telephone it is below the tree
    }
    if (historyDrawn !== `${item.modified} ${wanted}`) await updateHistory(latest);
    historyDrawn = `${item.modified} ${wanted}`;
    const lease = await describeLease(item.lease);
    if (item.key === key) drawFacts(item, lease);
  };

  store.value = { content: element("div", { class: "value" }, hint, whole), select, update, key: () => key };
})();
