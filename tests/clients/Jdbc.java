import java.sql.*; import java.util.*;
/** pgjdbc: all types, batches, generated keys, cursors, and what tools read of DatabaseMetaData. The same passes on PostgreSQL. */
public class Jdbc {
  static int failed = 0;
  interface T { void run() throws Exception; }
  static void t(String n, T f) {
    try {
      f.run();
    } catch (Throwable e) {
      failed++;
      System.out.println("pgjdbc, " + n + ": FAILED: " + e);
    }
  }
  static int n(ResultSet r) throws Exception { int c=0; int w=r.getMetaData().getColumnCount(); while (r.next()) { for (int i=1;i<=w;i++) r.getObject(i); c++; } return c; }
  static void atLeast(int want, ResultSet r) throws Exception { int c=n(r); if (c<want) throw new Exception("rows "+c+" < "+want); }
  public static void main(String[] a) throws Exception {
    Connection c = DriverManager.getConnection("jdbc:postgresql://" + a[0] + ":" + a[1] + "/dev", "root", ""); Statement s=c.createStatement(); DatabaseMetaData m=c.getMetaData();
    s.execute("drop table if exists c_jdbc cascade");
    t("create", ()->s.execute("create table c_jdbc (id serial primary key, v varchar(20) not null, n numeric(10,2), ts timestamp, tz timestamptz, d date, b boolean, j jsonb, u uuid, arr int[], by bytea, f float8)"));
    t("batch insert", ()->{ PreparedStatement p=c.prepareStatement("insert into c_jdbc (v,n,ts,tz,d,b,j,u,arr,by,f) values (?,?,?,?,?,?,?::jsonb,?,?,?,?)"); for (int i=0;i<20;i++){ p.setString(1,"v"+i); p.setBigDecimal(2,new java.math.BigDecimal("1.50")); p.setTimestamp(3,new Timestamp(0)); p.setObject(4,java.time.OffsetDateTime.now()); p.setDate(5,new java.sql.Date(0)); p.setBoolean(6,true); p.setString(7,"{\"a\":1}"); p.setObject(8,UUID.randomUUID()); p.setArray(9,c.createArrayOf("int4",new Integer[]{1,2})); p.setBytes(10,new byte[]{1,2}); p.setDouble(11,1.5); p.addBatch(); } int[] r=p.executeBatch(); if (r.length!=20) throw new Exception("batch"); });
    t("generated keys", ()->{ PreparedStatement p=c.prepareStatement("insert into c_jdbc (v) values (?)", Statement.RETURN_GENERATED_KEYS); p.setString(1,"k"); p.executeUpdate(); ResultSet r=p.getGeneratedKeys(); r.next(); if (r.getInt("id")!=21) throw new Exception("id "+r.getInt("id")); });
    t("server-prepared select x20", ()->{ PreparedStatement p=c.prepareStatement("select * from c_jdbc where id=?"); for (int i=1;i<20;i++){ p.setInt(1,i); atLeast(1,p.executeQuery()); } });
    t("types back", ()->{ ResultSet r=s.executeQuery("select * from c_jdbc order by id limit 1"); r.next(); r.getTimestamp("ts"); r.getObject("tz", java.time.OffsetDateTime.class); r.getArray("arr").getArray(); r.getObject("u", UUID.class); r.getBytes("by"); r.getBigDecimal("n"); });
    t("fetch size cursor", ()->{ c.setAutoCommit(false); Statement q=c.createStatement(); q.setFetchSize(5); atLeast(20,q.executeQuery("select * from c_jdbc")); c.commit(); c.setAutoCommit(true); });
    t("savepoint", ()->{ c.setAutoCommit(false); Savepoint p=c.setSavepoint(); s.execute("insert into c_jdbc (v) values ('sp')"); c.rollback(p); c.commit(); c.setAutoCommit(true); });
    t("getTables", ()->atLeast(1,m.getTables(null,"public","c_jdbc",new String[]{"TABLE"})));
    t("getTables all", ()->atLeast(10,m.getTables(null,null,"%",null)));
    t("getColumns", ()->atLeast(12,m.getColumns(null,"public","c_jdbc",null)));
    t("getPrimaryKeys", ()->atLeast(1,m.getPrimaryKeys(null,"public","c_jdbc")));
    t("getIndexInfo", ()->atLeast(1,m.getIndexInfo(null,"public","c_jdbc",false,false)));
    t("getImportedKeys", ()->n(m.getImportedKeys(null,"public","c_jdbc")));
    t("keys and indexes by name", ()->{
      s.execute("drop table if exists c_jdbc_child; create table c_jdbc_child (id int primary key, parent int not null references c_jdbc on delete cascade)");
      ResultSet keys=m.getImportedKeys(null,"public","c_jdbc_child"), index=m.getIndexInfo(null,"public","c_jdbc_child",false,false); keys.next(); index.next();
      if (!(keys.getString("PKTABLE_NAME")+keys.getString("FKCOLUMN_NAME")+index.getString("COLUMN_NAME")).equals("c_jdbcparentid")) throw new Exception("names");
    });
    t("a batch is atomic", ()->{
      PreparedStatement p=c.prepareStatement("insert into c_jdbc_child values (?, ?)");
      for (int parent : new int[]{1, -1}) { p.setInt(1,parent); p.setInt(2,parent); p.addBatch(); }
      try { p.executeBatch(); } catch (BatchUpdateException e) { if (!e.getSQLState().equals("23503")) throw e; }
      if (n(s.executeQuery("select * from c_jdbc_child")) != 0) throw new Exception("a row stayed");
    });
    t("the zone of the JVM", ()->{
      PreparedStatement p=c.prepareStatement("insert into c_jdbc (v, tz) values ('zone', ?) returning tz, tz::date::text");
      p.setObject(1,java.time.LocalDateTime.parse("2024-07-01T00:30")); ResultSet r=p.executeQuery(); r.next();
      if (!(r.getTimestamp(1)+" "+r.getString(2)).equals("2024-07-01 00:30:00.0 2024-07-01")) throw new Exception(r.getTimestamp(1)+" "+r.getString(2));
    });
    t("getExportedKeys", ()->n(m.getExportedKeys(null,"public","c_jdbc")));
    t("getTypeInfo", ()->atLeast(10,m.getTypeInfo()));
    t("getSchemas", ()->atLeast(2,m.getSchemas()));
    t("getCatalogs", ()->atLeast(1,m.getCatalogs()));
    t("getTableTypes", ()->atLeast(2,m.getTableTypes()));
    t("getFunctions", ()->n(m.getFunctions(null,null,"%")));
    t("getProcedures", ()->n(m.getProcedures(null,null,"%")));
    t("getUDTs", ()->n(m.getUDTs(null,null,"%",null)));
    t("getBestRowIdentifier", ()->atLeast(1,m.getBestRowIdentifier(null,"public","c_jdbc",0,false)));
    t("getTablePrivileges", ()->n(m.getTablePrivileges(null,"public","c_jdbc")));
    t("getColumnPrivileges", ()->n(m.getColumnPrivileges(null,"public","c_jdbc",null)));
    t("getVersionColumns", ()->n(m.getVersionColumns(null,"public","c_jdbc")));
    t("getClientInfoProperties", ()->n(m.getClientInfoProperties()));
    t("getSQLKeywords", ()->m.getSQLKeywords());
    t("numeric/functions", ()->{ m.getNumericFunctions(); m.getMaxColumnNameLength(); m.getDatabaseProductVersion(); });
    t("ResultSetMetaData", ()->{ ResultSetMetaData r=s.executeQuery("select * from c_jdbc").getMetaData(); if (!r.isAutoIncrement(1)) throw new Exception("autoincrement"); r.getColumnTypeName(2); r.getTableName(1); if (r.isNullable(2)!=0) throw new Exception("nullable"); if (r.getPrecision(2)!=20) throw new Exception("precision "+r.getPrecision(2)); });
    t("updatable resultset", ()->{ Statement q=c.createStatement(ResultSet.TYPE_SCROLL_INSENSITIVE,ResultSet.CONCUR_UPDATABLE); ResultSet r=q.executeQuery("select id, v from c_jdbc where id=1"); r.next(); r.updateString("v","new"); r.updateRow(); });
    t("copy", ()->{ org.postgresql.copy.CopyManager k=((org.postgresql.PGConnection)c).getCopyAPI(); k.copyIn("copy c_jdbc (v) from stdin", new java.io.StringReader("x\ny\n")); java.io.StringWriter w=new java.io.StringWriter(); if (k.copyOut("copy c_jdbc (id,v) to stdout", w)<20) throw new Exception("few"); });
    t("isValid", ()->{ if (!c.isValid(2)) throw new Exception("no"); });
    t("setReadOnly", ()->{ c.setReadOnly(true); c.setAutoCommit(false); atLeast(1,s.executeQuery("select 1")); c.commit(); c.setAutoCommit(true); c.setReadOnly(false); });
    t("error state", ()->{ try { s.execute("select * from nix"); throw new Exception("none"); } catch (SQLException e) { if (!e.getSQLState().equals("42P01")) throw e; } });
    t("drop", ()->s.execute("drop table c_jdbc_child, c_jdbc"));
    if (failed == 0) System.out.println("pgjdbc: as expected");
    System.exit(failed);
  }
}
