// node bullmq_jobs.js PORT JOBS: for each line of input, adds JOBS jobs, and prints a line when all have completed.
const { Queue, Worker } = require("bullmq");

const TIMEOUT_MS = 120000;
const [port, jobs] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };
const job = { name: "send", data: { text: "v".repeat(200) }, opts: { removeOnComplete: 1000 } };
const queue = new Queue("mail", { connection });
const worker = new Worker("mail", async () => "sent", { connection, concurrency: 32 });

let completed = 0;
worker.on("completed", () => {
  completed++;
  if (completed % jobs === 0) console.log();
});
process.stdin.on("data", () => queue.addBulk(Array(jobs).fill(job)));
process.stdin.on("end", () => process.exit());
setTimeout(() => process.exit(1), TIMEOUT_MS);
