// Checks the rows through Prisma Client. With the argument `write`, it creates them first.
const assert = require("node:assert/strict");
const { PrismaPg } = require("@prisma/adapter-pg");
const { PrismaClient } = require("./generated");

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });
const email = "ada@example.com";
const balance = "12345678901234567890.123456789";

async function main() {
  if (process.argv[2] === "write") {
    const orders = { create: [{ labels: { create: { name: "gift" } } }, { position: 2, price: "5.10" }] };
    const values = { raw: { b: 1, a: [2] }, tags: ["a", "b c"], avatar: Buffer.from([0, 255]), born: new Date("1990-02-03") };
    await prisma.customer.create({ data: { email, balance, orders, ...values } });
    await prisma.customer.update({ where: { email }, data: { history: { push: "PAID" } } });
  }
  await prisma.customer.upsert({ where: { email }, create: { email }, update: { tier: "PAID" } });
  await prisma.customer.createMany({ data: [{ email }, { email: "bob@example.com" }], skipDuplicates: true });
  await assert.rejects(prisma.customer.create({ data: { email } }), { code: "P2002" });
  await assert.rejects(prisma.order.create({ data: { customerId: 999 } }), { code: "P2003" });

  const ada = await prisma.customer.findFirstOrThrow({
    where: {
      email: { contains: "ADA", mode: "insensitive" },
      tier: { in: ["PAID"] },
      tags: { has: "b c" },
      settings: { path: ["mail"], equals: true },
      orders: { some: { price: { gt: 10 } } },
    },
    include: { orders: { orderBy: { position: "asc" }, include: { labels: true } }, _count: true },
  });
  assert.deepEqual([ada.name, ada.balance.toFixed(), ada.history, ada.scores], ["it's new", balance, ["FREE", "PAID"], [1, 2]]);
  assert.deepEqual([JSON.stringify(ada.raw), [...ada.avatar], ada.born], ['{"b":1,"a":[2]}', [0, 255], new Date("1990-02-03")]);
  assert.deepEqual(ada.orders.map((order) => [order.price.toFixed(2), order.labels.length]), [["19.90", 1], ["5.10", 0]]);
  const [group] = await prisma.order.groupBy({ by: ["state"], _avg: { price: true } });
  assert.deepEqual([group.state, group._avg.price.toFixed()], ["open", "12.5"]);
}

main().finally(() => prisma.$disconnect());
