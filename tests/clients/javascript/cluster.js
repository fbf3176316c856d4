// Usage: node cluster.js HOST:PORT
// Keeps a cluster client with default settings busy, and answers each line of input with a report in JSON.
'use strict';

const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { createCluster } = require('redis');

const CALLERS = 8;
const KEYS_PER_CALLER = 16;
const PAUSE_MS = 10;

const cluster = createCluster({ rootNodes: [{ url: `redis://${process.argv[2]}` }] });
const problems = new Set();
// How often each caller has incremented all of its keys.
const rounds = Array(CALLERS).fill(0);

async function count(caller) {
  for (;;) {
    const expected = rounds[caller] + 1;
    for (let index = 0; index < KEYS_PER_CALLER; index++) {
      const key = `counter:${caller}:${index}`;
      try {
        const values = [await cluster.incr(key), Number(await cluster.get(key))];
        if (values.some(value => value !== expected)) problems.add('a write was lost or applied twice');
      } catch (error) {
        problems.add(`a command failed: ${error}`);
      }
      await sleep(PAUSE_MS);
    }
    rounds[caller] = expected;
  }
}

function report() {
  const slots = {};
  cluster.slots.forEach(({ master }) => {
    slots[master.port] = (slots[master.port] ?? 0) + 1;
  });
  console.log(JSON.stringify({ slots, rounds, problems: [...problems] }));
}

cluster.on('error', error => problems.add(`the cluster emitted an error: ${error}`));
cluster.on('node-error', error => problems.add(`a connection failed: ${error}`));
cluster.connect().then(() => {
  rounds.forEach((_, caller) => count(caller));
  createInterface({ input: process.stdin }).on('line', report).on('close', () => process.exit());
});
