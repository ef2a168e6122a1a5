// node-postgres, Sequelize and TypeORM: what their users do first. The same passes on PostgreSQL.
const assert = require('node:assert');
const { Client } = require('pg');
const Cursor = require('pg-cursor');
const { DataTypes, Op, Sequelize } = require('sequelize');
require('reflect-metadata');
const { DataSource, EntitySchema } = require('typeorm');

const url = `postgres://root@${process.argv[2]}:${process.argv[3]}/dev`;

async function pg() {
  const client = new Client({ connectionString: url });
  await client.connect();
  await client.query('DROP TABLE IF EXISTS c_pg');
  await client.query('CREATE TABLE c_pg (id SERIAL PRIMARY KEY, v TEXT, j JSONB, a INT[], at TIMESTAMPTZ DEFAULT now())');
  const { rows } = await client.query('INSERT INTO c_pg (v, j, a) VALUES ($1, $2, $3) RETURNING *', ['x', { a: 1 }, [1, 2]]);
  assert.deepStrictEqual([rows[0].id, rows[0].j, rows[0].a, rows[0].at instanceof Date], [1, { a: 1 }, [1, 2], true]);
  assert.strictEqual((await client.query('SELECT v FROM c_pg WHERE id = ANY($1)', [[1, 2]])).rowCount, 1);
  assert.strictEqual((await client.query('SELECT typname FROM pg_type WHERE oid = ANY($1)', [[23, 25]])).rowCount, 2);
  const cursor = client.query(new Cursor('SELECT * FROM generate_series(1, 100)'));
  assert.strictEqual((await cursor.read(10)).length, 10);
  await cursor.close();
  await assert.rejects(client.query('SELECT * FROM nothing'), { code: '42P01' });
  await client.query('DROP TABLE c_pg');
  await client.end();
}

async function sequelize() {
  const database = new Sequelize(url, { logging: false });
  const User = database.define('CUser', { name: { type: DataTypes.STRING, allowNull: false }, age: DataTypes.INTEGER, meta: DataTypes.JSONB });
  await User.sync({ force: true });
  assert.strictEqual((await User.create({ name: 'a', age: 1, meta: { k: [1] } })).id, 1);
  assert.strictEqual((await User.bulkCreate([{ name: 'b', age: 2 }, { name: 'c', age: 3 }]))[1].id, 3);
  assert.strictEqual((await User.findAll({ where: { age: { [Op.gt]: 1 } }, order: [['age', 'DESC']], limit: 1 }))[0].name, 'c');
  await User.update({ age: 9 }, { where: { name: 'a' } });
  await User.upsert({ id: 1, name: 'z' });
  await database.transaction(async (transaction) => { await User.create({ name: 'tx' }, { transaction }); });
  assert.strictEqual(await User.count(), 4);
  const looks = database.getQueryInterface();
  assert.strictEqual((await looks.describeTable('CUsers')).id.primaryKey, true);
  assert.strictEqual((await looks.showIndex('CUsers'))[0].primary, true);
  await looks.addColumn('CUsers', 'nick', { type: DataTypes.STRING, defaultValue: '-' });
  await looks.addIndex('CUsers', ['age']);
  assert.strictEqual((await looks.showIndex('CUsers')).length, 2);
  await looks.renameColumn('CUsers', 'nick', 'alias');
  await looks.removeColumn('CUsers', 'alias');
  await User.sync({ alter: true });
  assert.strictEqual(await User.count(), 4);
  await User.drop();
  await database.close();
}

async function typeorm() {
  const columns = { id: { type: Number, primary: true, generated: true }, title: { type: 'varchar', length: 50 }, at: { type: 'timestamptz', createDate: true } };
  Object.assign(columns, {
    state: { type: String, default: 'open' },
    doc: { type: 'json', default: { a: 1 } },
    mood: { type: 'enum', enum: ['ok', 'bad'], default: 'ok' },
    tags: { type: 'varchar', array: true, default: [] },
    price: { type: 'numeric', precision: 8, scale: 2, default: 0 },
    seen: { type: 'timestamp', precision: 3, nullable: true },
    key: { type: 'uuid', generated: 'uuid', unique: true },
  });
  const entities = [new EntitySchema({ name: 'CPost', tableName: 'c_post', columns })];
  const source = await new DataSource({ type: 'postgres', url, entities }).initialize();
  await source.query('DROP TABLE IF EXISTS c_post');
  await source.synchronize();
  const posts = source.getRepository('CPost');
  const post = await posts.save({ title: 'a' });
  assert.ok(post.id === 1 && post.at instanceof Date);
  assert.deepStrictEqual((await source.driver.createSchemaBuilder().log()).upQueries, []);
  await posts.save({ ...post, title: 'b' });
  assert.strictEqual((await posts.findAndCount({ where: { title: 'b' }, take: 1 }))[1], 1);
  await posts.delete({ title: 'b' });
  await source.query('DROP TABLE c_post');
  await source.destroy();
}

(async () => {
  const failed = [];
  for (const client of [pg, sequelize, typeorm]) {
    try {
      await client();
      console.log(`${client.name}: as expected`);
    } catch (error) {
      failed.push(client.name);
      console.log(`${client.name}: FAILED`, error);
    }
  }
  process.exit(failed.length);
})();
