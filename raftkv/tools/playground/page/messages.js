// The messages on their way: a dot for each, and while time stands still a list in which the reader opens or drops one.
"use strict";
(() => {
  const { element, setText, circle, traffic } = raft;
  const FRAME_MS = 30;
  const LANE = 5; // requests and responses pass each other
  const TOUCH_RADIUS = 18;
  const heading = element("h2", { tabindex: -1 }, "Messages");
  const hint = element("p", { class: "hint" });
  const list = element("div");
  document.getElementById("replay").after(element("section", { id: "messages", "aria-label": "Messages" }, heading, hint, list));
  const items = new Map();
  let flights = [];
  let dots = [];
  let drawn = 0;

  /** A lost message ends in the middle, where a cut connection has its mark. */
  const dotOf = (flight) => {
    const [from, to] = [circle.position(flight.sender), circle.position(flight.recipient)];
    const way = (raft.now() * 1000 - flight.sent_ms) / (flight.arrives_ms - flight.sent_ms);
    if (!from || !to || way > 1 || (flight.is_lost && (way > 0.5 || !raft.speed))) return [];
    const length = Math.hypot(to.x - from.x, to.y - from.y);
    const [dx, dy, along] = [(to.x - from.x) / length, (to.y - from.y) / length, from.radius + way * (length - 2 * from.radius)];
    return { ...flight, look: traffic.lookOf(flight), x: from.x + dx * along - dy * LANE, y: from.y + dy * along + dx * LANE };
  };

  const drawDots = () => traffic.show((dots = raft.speed && !circle.isMoving() ? [] : flights.flatMap(dotOf)));

  const animate = (now) => {
    if (raft.speed && circle.isMoving() && now - drawn >= FRAME_MS) {
      drawn = now;
      drawDots();
    }
    requestAnimationFrame(animate);
  };
  requestAnimationFrame(animate);

  const makeItem = ({ number, sender, recipient, title, fields }) =>
    element(
      "details",
      {},
      element("summary", {}, `${sender} → ${recipient} ${title}`),
      element("dl", {}, fields.map(([name, value, meaning]) => [element("dt", {}, name), element("dd", {}, element("strong", {}, `${value}`), " ", element("span", { class: "hint" }, meaning))])),
      raft.button("Drop this message", { do: "drop", message: number }),
    );

  /** Keeps the items that stay, because the reader may have opened them. */
  const drawList = (listed) => {
    for (const [number, item] of items) {
      if (listed.some((flight) => flight.number === number)) continue;
      if (item.contains(document.activeElement)) heading.focus();
      item.remove();
      items.delete(number);
    }
    listed.forEach((flight, place) => {
      if (!items.has(flight.number)) items.set(flight.number, list.insertBefore(makeItem(flight), list.children[place] ?? null));
    });
  };

  circle.stage.addEventListener("click", (click) => {
    if (click.target.closest("button")) return;
    const box = circle.stage.getBoundingClientRect();
    const distance = ({ x, y }) => Math.hypot(box.left + x - click.clientX, box.top + y - click.clientY);
    const [nearest] = dots.filter((dot) => distance(dot) < TOUCH_RADIUS).sort((a, b) => distance(a) - distance(b));
    const item = items.get(nearest?.number);
    if (!item) return;
    item.open = true;
    item.firstChild.focus();
    item.scrollIntoView({ block: "nearest" });
  });

  raft.on("reset", () => drawList([]));
  raft.on("moment", (moment) => {
    flights = moment.flights;
    drawDots();
    drawList(raft.speed ? [] : flights.filter((flight) => !flight.is_lost));
    setText(hint, raft.speed ? "Freeze time to open a message, or to drop it." : `Time stands still. ${items.size ? "These arrive next:" : "No message is on its way."}`);
  });
})();
