// A table of the members with their latest entries: a cell for each entry, or a strip if a member lags too far for that.
"use strict";
(() => {
  const { element, cluster, setText, redraw } = raft;
  const CELLS_MAX = 12;
  const LETTER_WIDTH = 7;
  const ENTRIES_MIN = 24;
  const ENTRIES_MAX = 20_000;
  const STRIPS_KEPT_SECONDS = 5;
  const KINDS = {
    applied: "committed",
    committed: "committed, not applied yet",
    open: "not known to be committed",
    "in-snapshot": "only in the snapshot",
  };
  const number = new Intl.NumberFormat();

  const body = element("tbody", { role: "rowgroup" }); // on a telephone CSS makes blocks of the table, so roles are explicit
  const scale = element("span", { class: "scale" });
  const earlier = element("button", { type: "button", class: "plain", "aria-label": "Earlier entries", onclick: () => turn(-1) }, "Earlier");
  const later = element("button", { type: "button", class: "plain", "aria-label": "Later entries", onclick: () => turn(1) }, "Later");
  const toLatest = element("button", { type: "button", class: "plain", "aria-label": "Latest entries", onclick: () => turn(Infinity) }, "Latest");
  const pager = element("div", { class: "pager", hidden: true }, earlier, later, toLatest);
  const legend = element("ul", { class: "legend" });
  const columns = ["Node", "Term", "Vote", "Log", "Committed", "Behind"];
  const heads = columns.map((text) => element("th", { role: "columnheader", scope: "col", class: `col-${text.toLowerCase()}` }, text));
  document.getElementById("logs").append(
    element("div", { class: "heading" }, element("h2", {}, "Logs", " ", scale), pager),
    element("table", { role: "table" }, element("thead", { role: "rowgroup" }, element("tr", { role: "row" }, heads)), body),
    legend,
  );
  const rows = new Map();
  let shown = ENTRIES_MIN;
  let laggedAt = -Infinity;
  let stripWidth = 0;
  let marked = 0;
  let chosenFrom = Infinity; // the first index that the reader wants to see; Infinity follows the latest entries
  let drawnRange = null;

  /** Points at the entries with this index; 0: at none. */
  raft.markIndex = (index) => {
    marked = index;
    chosenFrom = Infinity;
    draw();
  };

  /** Moves the shown entries by this many pages. From the last page on, the logs follow the latest entries. */
  const turn = (pages) => {
    const { from, count, earliest, latest } = drawnRange;
    const wanted = Math.max(earliest, from + pages * count);
    chosenFrom = wanted < latest ? wanted : Infinity;
    draw();
  };

  const makeRow = (id) => {
    const row = { strip: element("span", { class: "strip", "aria-hidden": "true" }), words: element("span", { class: "hidden" }) };
    for (const name of ["role", "term", "vote", "committed", "behind"]) row[name] = element("span");
    row.keys = element("span", { class: "applied-keys" });
    const select = element("button", { type: "button", class: "plain", onclick: () => raft.select({ member: id }) }, `Node ${id}`);
    row.whole = element(
      "tr",
      { role: "row" },
      element("th", { role: "rowheader", scope: "row", class: "col-node" }, select, " ", row.role),
      ...["term", "vote"].map((name) => element("td", { role: "cell", class: `col-${name}` }, row[name])),
      element("td", { role: "cell", class: "col-log" }, row.strip, row.words, row.keys),
      ...["committed", "behind"].map((name) => element("td", { role: "cell", class: `col-${name}` }, row[name])),
    );
    return row;
  };

  /** `count` cells from `from` on, which may be between `earliest` and `latest`. A snapshot takes one cell. */
  const cellRange = (members, last, count) => {
    const latest = Math.max(1, last - count + 1);
    const earliest = Math.min(latest, ...members.map(({ log }) => (log.last ? Math.max(1, log.first - 1) : latest)));
    return { hasCells: true, count, earliest, latest, from: Math.max(earliest, Math.min(chosenFrom, latest)) };
  };

  /** Which entries are shown: `count` from `from` on. Strips change their scale in steps, so that they keep still. */
  const chooseRange = (members, last) => {
    const longest = Math.max(0, ...members.map((member) => member.term));
    const [index, term] = [number.format(last).length, `term ${longest}`.length];
    const hasContents = members.some((member) => member.entries);
    const letters = hasContents ? Math.max(9, index + term + 1) : Math.max(index, term);
    const cells = Math.max(1, Math.min(CELLS_MAX, Math.floor(stripWidth / (LETTER_WIDTH * letters + 14))));
    const up = members.filter((member) => member.state === "up");
    const lag = last - Math.min(last, ...up.map((member) => Math.min(member.log.last, member.log.applied)));
    if (lag > cells && !hasContents) laggedAt = cluster.time;
    if (cluster.time - laggedAt > STRIPS_KEPT_SECONDS) return cellRange(members, last, cells);
    const wanted = Math.min(ENTRIES_MAX, lag * 1.25);
    while (shown < wanted) shown *= 2;
    while (shown > ENTRIES_MIN && shown > wanted * 4) shown /= 2;
    return { hasCells: false, count: shown, from: Math.max(1, last - shown + 1) };
  };

  const kindAt = (log, index) => (index <= log.applied ? "applied" : index <= log.committed ? "committed" : "open");

  /** The log's entries in the range, cut where the term or the state of the entries changes. */
  const stretches = (log, { from, count }) => {
    const found = [];
    const cuts = [log.applied + 1, log.committed + 1];
    log.terms.forEach(([term, first], place) => {
      const end = place + 1 < log.terms.length ? log.terms[place + 1][1] : log.last + 1;
      let start = Math.max(first, from, log.first);
      for (const cut of [...cuts, end]) {
        const to = Math.min(cut, end, from + count);
        if (to <= start) continue;
        found.push({ from: start, to, kind: kindAt(log, start), term, text: start === Math.max(first, from, log.first) ? `term ${term}` : "" });
        start = to;
      }
    });
    return found;
  };

  /** What a member's row shows. `member.entries` says what entries hold; the page of a node never knows that. */
  const piecesOf = ({ log, entries }, range) => {
    const { hasCells, from, count } = range;
    const cellsOf = ({ from: first, to, kind, term }) =>
      Array.from({ length: to - first }, (_, n) => first + n).map((index) => ({
        from: index, to: index + 1, kind, term, isCell: true, content: entries?.[`${index}/${term}`],
      }));
    const found = hasCells ? stretches(log, range).flatMap(cellsOf) : stretches(log, range);
    return log.first > from ? [{ from, to: Math.min(log.first, from + count), kind: "in-snapshot", text: "snapshot" }, ...found] : found;
  };

  const placeOf = (piece, { from, count }) => ({ left: `${((piece.from - from) / count) * 100}%`, width: `${((piece.to - piece.from) / count) * 100}%` });

  const drawPiece = (piece, range) => {
    const look = [piece.isCell && "cell", piece.kind, piece.term !== undefined && raft.termClass(piece.term)];
    const made = element("span", { class: `piece ${look.filter(Boolean).join(" ")}`, style: placeOf(piece, range), title: piece.content });
    if (piece.isCell) {
      made.append(element("span", { class: "index" }, number.format(piece.from)), element("span", { class: "term" }, `term ${piece.term}`));
      if (piece.content) made.append(element("span", { class: "content" }, piece.content));
    } else {
      const available = ((piece.to - piece.from) / range.count) * stripWidth;
      made.append([piece.text, piece.text.replace("term ", "")].find((text) => available > LETTER_WIDTH * text.length + 10) ?? "");
    }
    return made;
  };

  const drawStrip = (strip, log, pieces, range) =>
    redraw(strip, [pieces, range, stripWidth, log.last, marked], () => [
      ...(marked >= range.from && marked < range.from + range.count ? [element("span", { class: "marked", style: placeOf({ from: marked, to: marked + 1 }, range) })] : []),
      ...pieces.map((piece) => drawPiece(piece, range)),
      ...(log.last < range.from ? [element("span", { class: "beyond" }, log.last ? `ends earlier, at index ${number.format(log.last)}` : "empty")] : []),
    ]);

  /** Explains the colours and kinds of the pieces that are there, and no others. */
  const drawLegend = (pieces) => {
    const terms = [...new Set(pieces.flatMap((piece) => piece.term ?? []))].sort((a, b) => a - b).slice(-6);
    const kinds = Object.keys(KINDS).filter((kind) => pieces.some((piece) => piece.kind === kind));
    const line = (look, text) => element("li", {}, element("span", { class: look, "aria-hidden": "true" }), text);
    redraw(legend, [terms, kinds, marked], () => [
      ...terms.map((term) => line(`swatch ${raft.termClass(term)}`, `term ${term}`)),
      ...kinds.map((kind) => line(`piece ${kind} ${raft.termClass(pieces.find((piece) => piece.kind === kind).term ?? 0)}`, KINDS[kind])),
      ...(marked ? [line("marked", "look here")] : []),
    ]);
  };

  const extentOf = ({ first, last }) => {
    const entries = last < first ? "no entries" : `entries ${first} to ${last}`;
    return first > 1 ? `Snapshot in place of entries 1 to ${first - 1}, then ${entries}` : `Entries 1 to ${last}`;
  };

  const inWords = (log, pieces) =>
    [
      log.last ? `${extentOf(log)}, committed to ${log.committed}, applied to ${log.applied}` : "Empty",
      ...pieces.filter((piece) => piece.content).map((piece) => `index ${piece.from}, term ${piece.term}: ${piece.content}`),
    ].join("; ");

  const behind = (member, leader) => {
    if (member.state !== "up" || member.membership === "none" || !leader || leader === member) return "–";
    if (leader.peers[member.id]?.snapshot) return "gets a snapshot";
    return number.format(Math.max(0, leader.log.last - member.log.last));
  };

  const drawHeading = ({ hasCells, from, count, earliest, latest }, last) => {
    const end = from + count <= last ? `${number.format(from + count - 1)} of ${number.format(last)}` : number.format(last);
    setText(scale, last ? `index ${number.format(from)} to ${end}` : "");
    pager.hidden = !hasCells || earliest === latest;
    // A button with the attribute `disabled` would lose the focus.
    earlier.setAttribute("aria-disabled", from === earliest);
    for (const button of [later, toLatest]) button.setAttribute("aria-disabled", from === latest);
  };

  const draw = () => {
    const members = [...cluster.members.values()].sort((a, b) => a.id - b.id);
    for (const id of rows.keys()) {
      if (!cluster.members.has(id)) {
        rows.get(id).whole.remove();
        rows.delete(id);
      }
    }
    for (const { id } of members) {
      if (rows.has(id)) continue;
      rows.set(id, makeRow(id));
      body.append(...[...rows.keys()].sort((a, b) => a - b).map((known) => rows.get(known).whole));
      stripWidth ||= rows.get(id).strip.clientWidth;
    }
    const leader = raft.leader();
    const last = Math.max(0, ...members.map((member) => member.log.last));
    const range = chooseRange(members, last);
    drawnRange = range;
    drawHeading(range, last);
    const all = [];
    for (const member of members) {
      const row = rows.get(member.id);
      const pieces = piecesOf(member, range);
      all.push(...pieces);
      row.whole.className = member.state === "up" ? member.role : "down";
      setText(row.role, raft.roleOf(member));
      setText(row.term, `${member.term}`);
      setText(row.vote, member.voted_for ? `${member.voted_for}` : "–");
      setText(row.committed, number.format(member.log.committed));
      setText(row.behind, behind(member, leader));
      setText(row.words, inWords(member.log, pieces));
      if (member.keys) setText(row.keys, `keys: ${member.keys.join(", ") || "none"}`);
      drawStrip(row.strip, member.log, pieces, range);
    }
    drawLegend(all);
  };

  raft.on("moment", draw);
  raft.on("reset", () => {
    laggedAt = -Infinity;
    chosenFrom = Infinity;
    draw();
  });
  new ResizeObserver(() => {
    stripWidth = body.querySelector(".strip")?.clientWidth ?? 0;
    draw();
  }).observe(body);
})();
