//! Random queries that put a value of any type through a construct: keys, orders, frames, rows and
//! arrays. Results are cast to text.

use super::generator::{InputRelation, TypedColumns, ValueKind, ViewGenerator};

/// Values made from the integer `#`. The first [`WITH_EXTREMES`] have `min` and `max`.
const VALUES: [&str; 20] = [
    "#::int2",
    "(# * 0.5)::float4",
    "(# * 0.25)::float8",
    "(# * 1.5)::numeric(9, 1)",
    "#::text::char(4)",
    "date '2024-02-27' + #",
    "time '22:00' + # * interval '50 min'",
    "timestamp '2024-03-30' + # * interval '11 hours'",
    "timestamptz '2024-03-30 00:00+02' + # * interval '1 day'",
    "make_interval(months => # % 2, days => # * 7)",
    "inet '10.0.0.250/8' + #",
    "(ARRAY['l', 's', 'm'])[# % 4]::SIZE",
    "(ARRAY[# % 2, nullif(#, 3), 1])[:#]",
    "# > 2",
    "md5(#::text)::uuid",
    "decode(md5(#::text), 'hex')",
    "set_masklen(cidr '10.255.0.0/16', 8 + abs(#) % 9)",
    "jsonb_path_query_array(to_jsonb(ARRAY[#, 3, 9]), '$[*] ? (@ > 2)')",
    "ROW(# % 2, nullif(#, 2)::text)",
    "regexp_match(#::text || 'ab', '(?<=[0-3])(a|ab)')",
];
const WITH_EXTREMES: usize = 13;

impl ViewGenerator {
    fn frame(&mut self) -> String {
        let bounds = [
            "UNBOUNDED PRECEDING",
            "2 PRECEDING",
            "1 PRECEDING",
            "CURRENT ROW",
            "1 FOLLOWING",
            "UNBOUNDED FOLLOWING",
        ];
        let start = self.below(5);
        let end = (start + self.below(6 - start)).max(1);
        let order = *self.pick(&[
            "n RANGE",
            "n DESC RANGE",
            "n NULLS FIRST GROUPS",
            "v DESC GROUPS",
            "n, v ROWS",
        ]);
        let exclude = *self.pick(&["", "", "EXCLUDE CURRENT ROW", "EXCLUDE GROUP", "EXCLUDE TIES"]);
        format!("OVER (ORDER BY {order} BETWEEN {} AND {} {exclude})", bounds[start], bounds[end])
    }

    pub fn typed(&mut self, tables: &[InputRelation]) -> (String, TypedColumns) {
        let (input, kind) = (self.pick(tables).clone(), self.below(VALUES.len()));
        let [n, source] =
            [(); 2].map(|()| format!("(({}) % 100)::int", self.integer(&input.columns, "")));
        let value =
            VALUES[kind].replace('#', &source).replace("SIZE", &format!("s{}_size", self.seed));
        let call = *self.pick(
            &["count(v)", "sum(n)", "bit_or(n)", "min(v)", "max(v)"]
                [..if kind < WITH_EXTREMES { 5 } else { 3 }],
        );
        let op = *self.pick(&["=", "<>", "<", ">="]);
        let query = match self.below(13) {
            0..=2 => format!("SELECT n, {call} {} FROM r", self.frame()),
            3 => format!("SELECT n, {call} FILTER (WHERE n <> 1) FROM r GROUP BY ROLLUP (n)"),
            4 => "SELECT rank() OVER (ORDER BY count(*), grouping(v)), v FROM r GROUP BY CUBE (v)"
                .to_owned(),
            5 => "SELECT n, v FROM r ORDER BY v DESC, n LIMIT 3".to_owned(),
            6 => format!(
                "SELECT count(b.*), a.v FROM r a LEFT JOIN r b ON (a.n, a.v) {op} (b.n, b.v) \
                 GROUP BY a.v"
            ),
            7 => format!(
                "SELECT n, v {op} {} (SELECT v FROM r b WHERE b.n > a.n) FROM r a",
                self.pick(&["ANY", "ALL"])
            ),
            8 => format!(
                "SELECT n, ARRAY(SELECT b.n FROM r b WHERE b.v {op} a.v ORDER BY b.v, b.n) FROM r \
                 a"
            ),
            9 => format!(
                "SELECT 0, v FROM r {} SELECT 0, v FROM r WHERE n > 2",
                self.pick(&["UNION", "EXCEPT ALL", "INTERSECT"])
            ),
            10 => "SELECT count(DISTINCT v), percentile_disc(0.5) WITHIN GROUP (ORDER BY v) FROM \
                   r GROUP BY n % 2"
                .to_owned(),
            11 => {
                "SELECT n, greatest(v, lag(v, abs(n) % 3) OVER (ORDER BY n, v)) FROM r".to_owned()
            }
            _ => "SELECT count(DISTINCT r), string_agg(v::text, ',' ORDER BY r) FROM r".to_owned(),
        };
        let rows = format!("SELECT {n} AS n, {value} AS v FROM {}", input.name);
        let query = format!(
            "WITH r AS ({rows}) SELECT c0::int AS c0, c1::text AS c1 FROM ({query}) q (c0, c1)"
        );
        (query, vec![("c0".into(), ValueKind::Int), ("c1".into(), ValueKind::Text)])
    }
}
