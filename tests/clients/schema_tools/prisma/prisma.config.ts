// With a driver adapter, Prisma uses its WebAssembly schema engine and downloads no native engine.
import { PrismaPg } from "@prisma/adapter-pg";
import pg from "pg";

const { CHAR, TEXT } = pg.types.builtins;
const NAME = 19;

// The adapter cannot read the catalog types `name` and `"char"`, even from PostgreSQL. This pool reports them as `text`.
class CatalogPool extends pg.Pool {
  async query(...parameters) {
    const result = await super.query(...parameters);
    for (const field of result.fields ?? []) {
      if ([CHAR, NAME].includes(field.dataTypeID)) field.dataTypeID = TEXT;
    }
    return result;
  }
}

export default {
  experimental: { adapter: true },
  engine: "js",
  schema: "schema.prisma",
  adapter: async () => new PrismaPg(new CatalogPool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true })),
};
