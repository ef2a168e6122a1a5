import { pgTable, unique, serial, varchar, text, char, uuid, jsonb, json, numeric, boolean, timestamp, index, foreignKey, check, integer, doublePrecision, date, uniqueIndex, primaryKey, smallint, bigserial, pgEnum } from "drizzle-orm/pg-core"
import { sql } from "drizzle-orm"

export const tier = pgEnum("tier", ['free', 'paid'])


export const customers = pgTable("customers", {
	id: serial().primaryKey().notNull(),
	email: varchar({ length: 120 }).notNull(),
	name: text().default('new'),
	country: char({ length: 2 }).default('DE'),
	token: uuid().defaultRandom(),
	tier: tier().default('free').notNull(),
	tags: text().array().default(["a", "b"]),
	codes: varchar({ length: 8 }).array(),
	settings: jsonb().default({"mail":true}),
	raw: json().default({}),
	balance: numeric(),
	active: boolean().default(true),
	created: timestamp({ precision: 3, mode: 'string' }).defaultNow(),
}, (table) => [
	unique("customers_email_unique").on(table.email),
]);

export const orders = pgTable("orders", {
	id: integer().primaryKey().generatedAlwaysAsIdentity({ name: "orders_id_seq", startWith: 1, increment: 1, minValue: 1, maxValue: 2147483647, cache: 1 }),
	customer: integer().notNull(),
	state: varchar({ length: 20 }).default('open'),
	price: numeric({ precision: 10, scale:  2 }).default('19.90'),
	weight: doublePrecision().default(1.5),
	due: date().default('2030-01-01'),
	placed: timestamp({ withTimezone: true, mode: 'string' }).default(sql`CURRENT_TIMESTAMP`),
}, (table) => [
	index("orders_placed").using("btree", table.placed.desc().nullsLast().op("timestamptz_ops")),
	foreignKey({
			columns: [table.customer],
			foreignColumns: [customers.id],
			name: "orders_customer_customers_id_fk"
		}).onDelete("cascade"),
	check("orders_price", sql`price >= (0)::numeric`),
]);

export const orderLines = pgTable("order_lines", {
	order: integer().notNull(),
	line: smallint().notNull(),
	code: bigserial({ mode: "bigint" }).notNull(),
}, (table) => [
	uniqueIndex("order_lines_code").using("btree", table.code.asc().nullsLast().op("int8_ops")),
	primaryKey({ columns: [table.order, table.line], name: "order_lines_order_line_pk"}),
]);
