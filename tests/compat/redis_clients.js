// What programs do with ioredis, against a node. Ends with code 0 if all answers are right.
//
//   node redis_clients.js HOST:PORT

const assert = require("node:assert");
const Redis = require("ioredis");

async function main(address) {
  const [host, port] = address.split(":");
  const redis = new Redis({ host, port });
  await redis.flushall();
  assert.equal(await redis.set("name", "Ada", "EX", 100, "NX"), "OK");
  assert.equal(await redis.set("name", "Eve", "EX", 100, "NX"), null);
  assert.equal(await redis.hset("user", { name: "Ada", logins: 3 }), 2);
  assert.deepEqual(await redis.hgetall("user"), { name: "Ada", logins: "3" });
  assert.deepEqual(await redis.multi().incr("count").get("count").exec(), [[null, 1], [null, "1"]]);
  redis.defineCommand("both", { numberOfKeys: 1, lua: "return {KEYS[1], ARGV[1]}" });
  assert.deepEqual(await redis.both("a", "b"), ["a", "b"]);

  const listener = new Redis({ host, port });
  await listener.subscribe("news");
  const heard = new Promise((done) => listener.on("message", (channel, text) => done([channel, text])));
  assert.equal(await redis.publish("news", "hello"), 1);
  assert.deepEqual(await heard, ["news", "hello"]);
  await listener.unsubscribe("news");

  const worker = new Redis({ host, port });
  const job = worker.brpoplpush("jobs", "taken", 0);
  await redis.eval("return redis.call('lpush', KEYS[1], ARGV[1])", 1, "jobs", "one");
  assert.equal(await job, "one");
  assert.deepEqual(await redis.lrange("taken", 0, -1), ["one"]);

  const found = [];
  for await (const keys of redis.scanStream({ match: "*" })) found.push(...keys);
  assert.deepEqual(found.sort(), ["count", "name", "taken", "user"]);
  const other = new Redis({ host, port, db: 1 });
  assert.equal(await other.get("name"), null);
  for (const client of [redis, listener, worker, other]) client.disconnect();
  console.log("ioredis: all answers are right");
}

main(process.argv[2]).catch((error) => {
  console.error(error);
  process.exit(1);
});
