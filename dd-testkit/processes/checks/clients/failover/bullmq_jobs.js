// A BullMQ producer and worker. `src/failover/frameworks.rs` describes the input and output.

import console from "node:console";
import process from "node:process";
import { createInterface } from "node:readline";

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";

/**
 * @param {import("ioredis").RedisOptions} options
 * @returns {Redis}
 */
function connect(options) {
  const redis = new Redis(process.env.REDIS_URL, { retryStrategy: () => 500, ...options });
  return redis.on("error", console.error);
}

/** @param {import("bullmq").Job<{id: string}>} job */
async function run(job) {
  console.log(`ran ${job.data.id}`);
}

new Worker("jobs", run, {
  connection: connect({ maxRetriesPerRequest: null }),
  // A job whose reply was lost counts as stalled once its lock expires. By default, that takes up
  // to a minute, and the job fails if it happens twice.
  lockDuration: 10_000,
  stalledInterval: 5_000,
  maxStalledCount: 100,
}).on("error", console.error);

const queue = new Queue("jobs", { connection: connect({ commandTimeout: 5_000 }) });
queue.on("error", console.error);

for await (const id of createInterface({ input: process.stdin })) {
  try {
    await queue.add("job", { id }, { removeOnComplete: true });
    console.log(`acked ${id}`);
  } catch (error) {
    console.error(error);
    console.log("failed");
  }
}
process.exit();
