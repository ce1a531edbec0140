// Connects the page to the session in `raftkv playground` (raftkv/tools/playground/server.py).
"use strict";
raft.connect = async () => {
  const TIMEOUT_MS = 30_000;
  const ask = async (path, options) => (await raft.fetch(path, { signal: AbortSignal.timeout(TIMEOUT_MS), ...options })).json();
  const headers = { "Content-Type": "application/json", "Raftkv-Playground": raft.data.secret };
  return {
    view: (known) => ask(`raft.json?${new URLSearchParams(known)}`),
    act: (action) => ask("do", { method: "POST", headers, body: JSON.stringify(action) }),
    explain: () => "The playground does not respond. Does it still run in the terminal?",
  };
};
