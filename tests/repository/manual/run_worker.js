// Runs the search worker of a built site: node run_worker.js WORKER INDEX < queries.json
// Like the site's page, it sends the index and then each query exactly as it was typed.
"use strict";
const fs = require("node:fs");
const vm = require("node:vm");

async function main(worker, index) {
  let listener, response;
  globalThis.self = globalThis;
  globalThis.addEventListener = (_, added) => (listener = added);
  globalThis.postMessage = (message) => (response = message.data);
  vm.runInThisContext(fs.readFileSync(worker, "utf8"), { filename: "worker" });

  const [SETUP, QUERY] = [0, 2];
  const data = { ...JSON.parse(fs.readFileSync(index, "utf8")), options: { suggest: false } };
  await listener({ data: { type: SETUP, data } });
  const results = [];
  for (const query of JSON.parse(fs.readFileSync(0, "utf8"))) {
    await listener({ data: { type: QUERY, data: query } });
    // An item has the matching sections of one page. The site shows the best, and folds the others away.
    results.push(response.items.slice(0, 3).map(([{ location, title }]) => ({ location, title })));
  }
  console.log(JSON.stringify(results));
}

main(...process.argv.slice(2));
