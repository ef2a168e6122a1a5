const { relations, sql } = require("drizzle-orm");
const pg = require("drizzle-orm/pg-core");

const tier = pg.pgEnum("tier", ["free", "paid"]);

const customers = pg.pgTable("customers", {
  id: pg.serial().primaryKey(),
  email: pg.varchar({ length: 120 }).notNull().unique(),
  name: pg.text().default("new"),
  country: pg.char({ length: 2 }).default("DE"),
  token: pg.uuid().defaultRandom(),
  tier: tier().notNull().default("free"),
  tags: pg.text().array().default(["a", "b"]),
  codes: pg.varchar({ length: 8 }).array(),
  settings: pg.jsonb().default({ mail: true }),
  raw: pg.json().default({}),
  balance: pg.numeric(),
  active: pg.boolean().default(true),
  created: pg.timestamp({ precision: 3 }).defaultNow(),
});

const orders = pg.pgTable(
  "orders",
  {
    id: pg.integer().primaryKey().generatedAlwaysAsIdentity(),
    customer: pg.integer().notNull().references(() => customers.id, { onDelete: "cascade" }),
    state: pg.varchar({ length: 20 }).default("open"),
    price: pg.numeric({ precision: 10, scale: 2 }).default("19.90"),
    weight: pg.doublePrecision().default(1.5),
    due: pg.date().default("2030-01-01"),
    placed: pg.timestamp({ withTimezone: true }).default(sql`CURRENT_TIMESTAMP`),
  },
  (table) => [pg.index("orders_placed").on(table.placed.desc()), pg.check("orders_price", sql`${table.price} >= 0`)],
);

const lines = pg.pgTable(
  "order_lines",
  { order: pg.integer().notNull(), line: pg.smallint().notNull(), code: pg.bigserial({ mode: "number" }) },
  (table) => [pg.primaryKey({ columns: [table.order, table.line] }), pg.uniqueIndex("order_lines_code").on(table.code)],
);

const customerRelations = relations(customers, ({ many }) => ({ orders: many(orders) }));
const orderRelations = relations(orders, ({ one }) => ({ buyer: one(customers, { fields: [orders.customer], references: [customers.id] }) }));

module.exports = { tier, customers, orders, lines, customerRelations, orderRelations };
