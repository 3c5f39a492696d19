// ioredis, node-redis and BullMQ with their Sentinel settings, for ../failover_sentinel.py.
const { setTimeout: sleep } = require("node:timers/promises");

const sentinels = process.env.SENTINELS.split(",").map((address) => address.split(":")).map(([host, port]) => ({ host, port: +port }));
const complain = (error) => console.error(Date.now() / 1000, String(error));
// With failoverDetector, ioredis subscribes to +switch-master at all Sentinels.
const ioredis = { sentinels, name: "mymaster", failoverDetector: true, sentinelCommandTimeout: 500, disconnectTimeout: 100 };
// By default BullMQ waits a second before each new connection.
const connection = { ...ioredis, retryStrategy: () => 100 };

async function count(send) {
  for (let number = 1; ; number++) {
    await send(String(number)).then(() => console.log(`sent ${number}`), complain);
    await sleep(50);
  }
}

const programs = {
  async ioredis() {
    const redis = new (require("ioredis"))(ioredis).on("error", complain);
    await count((number) => redis.rpush("ioredis", number));
  },
  async "node-redis"() {
    const timeouts = { socket: { socketTimeout: 500 }, pingInterval: 200 };
    const options = { name: "mymaster", sentinelRootNodes: sentinels, nodeClientOptions: timeouts, sentinelClientOptions: timeouts };
    const redis = await require("redis").createSentinel(options).on("error", complain).connect();
    await count((number) => redis.rPush("node-redis", number));
  },
  async bullmq() {
    const queue = new (require("bullmq").Queue)("jobs", { connection }).on("error", complain);
    await count((number) => queue.add("job", number, { removeOnComplete: true }));
  },
  async "bullmq-worker"() {
    const work = async (job) => console.log(`done ${job.data}`);
    new (require("bullmq").Worker)("jobs", work, { connection }).on("error", complain);
  },
};

programs[process.argv[2]]();
