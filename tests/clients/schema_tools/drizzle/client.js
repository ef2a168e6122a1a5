// Checks the rows through Drizzle. With the argument `write`, it creates them first.
const assert = require("node:assert/strict");
const { drizzle } = require("drizzle-orm/node-postgres");
const schema = require("./schema");

const { customers, orders, lines } = schema;
const db = drizzle(process.env.DATABASE_URL, { schema });
const email = "ada@example.com";

async function main() {
  if (process.argv[2] === "write") {
    const [{ id }] = await db.insert(customers).values({ email, raw: { b: 1, a: 2 }, balance: "1.500", codes: ["x y"] }).returning();
    const [order] = await db.insert(orders).values([{ customer: id }, { customer: id, price: "5.1" }]).returning();
    await db.insert(lines).values({ order: order.id, line: 1 });
  }
  await db.insert(customers).values({ email }).onConflictDoUpdate({ target: customers.email, set: { tier: "paid" } });
  const ada = await db.query.customers.findFirst({ with: { orders: { orderBy: orders.id } } });
  assert.deepEqual([ada.tier, ada.balance, ada.tags, ada.codes], ["paid", "1.500", ["a", "b"], ["x y"]]);
  assert.equal(JSON.stringify(ada.raw), '{"b":1,"a":2}');
  assert.deepEqual(ada.orders.map((order) => [order.state, Number(order.price)]), [["open", 19.9], ["open", 5.1]]);
}

main().finally(() => db.$client.end());
