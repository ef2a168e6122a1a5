//! The setting `DateStyle`: how dates are printed, and in which order the fields of an ambiguous
//! one are read.

use crate::time_zone::Zone;
use crate::value_text::{civil_from_days, put, write_clock};
use std::cell::Cell;
use std::fmt;

const DAY_MICROS: i64 = 86_400_000_000;
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
/// From the Unix epoch on.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DateFormat {
    #[default]
    Iso,
    Sql,
    Postgres,
    German,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DateOrder {
    #[default]
    Mdy,
    Dmy,
    Ymd,
}

thread_local! {
    static INPUT_ORDER: Cell<DateOrder> = const { Cell::new(DateOrder::Mdy) };
}

impl DateOrder {
    /// Runs a parser with this order, which also reaches the dates inside arrays and rows.
    pub fn scope<T>(self, parse: impl FnOnce() -> T) -> T {
        struct OrderGuard(DateOrder);
        impl Drop for OrderGuard {
            fn drop(&mut self) {
                INPUT_ORDER.set(self.0);
            }
        }
        let _outer = OrderGuard(INPUT_ORDER.replace(self));
        parse()
    }

    pub(crate) fn current() -> Self {
        INPUT_ORDER.get()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DateStyle {
    format: DateFormat,
    pub order: DateOrder,
}

impl DateStyle {
    /// From a valid value of the setting.
    pub fn of(setting: &str) -> Self {
        if setting == "ISO, MDY" {
            Self::default()
        } else {
            Self::default().with(setting).unwrap_or_default()
        }
    }

    /// The style after SET, which keeps the part that it does not name. `None` for an unknown word
    /// or a conflict.
    pub fn with(mut self, value: &str) -> Option<Self> {
        fn set<T: Copy + PartialEq>(part: &mut Option<T>, value: T) -> Option<()> {
            (*part.get_or_insert(value) == value).then_some(())
        }
        let mut format = None;
        let mut order = None;
        for word in value.to_lowercase().split([',', ' ']).filter(|word| !word.is_empty()) {
            match word {
                "iso" => set(&mut format, DateFormat::Iso)?,
                "sql" => set(&mut format, DateFormat::Sql)?,
                "postgres" | "postgresql" => set(&mut format, DateFormat::Postgres)?,
                "german" => set(&mut format, DateFormat::German)?,
                "mdy" | "us" | "noneuro" | "noneuropean" => set(&mut order, DateOrder::Mdy)?,
                "dmy" | "euro" | "european" => set(&mut order, DateOrder::Dmy)?,
                "ymd" => set(&mut order, DateOrder::Ymd)?,
                "default" => self = Self::default(),
                _ => return None,
            }
        }
        let implied = if format == Some(DateFormat::German) { DateOrder::Dmy } else { self.order };
        Some(DateStyle { format: format.unwrap_or(self.format), order: order.unwrap_or(implied) })
    }

    pub fn is_iso(self) -> bool {
        self.format == DateFormat::Iso
    }

    /// A finite timestamp in a style other than ISO.
    pub(crate) fn write_timestamp(self, instant: i64, zone: Option<Zone>, out: &mut Vec<u8>) {
        let local = zone.map_or(instant, |zone| zone.to_local(instant));
        let mut clock = vec![b' '];
        write_clock(i128::from(local.rem_euclid(DAY_MICROS)) * 1000, &mut clock);
        let zone =
            zone.map(|zone| format!(" {}", zone.abbreviation_at(instant))).unwrap_or_default();
        self.write(local.div_euclid(DAY_MICROS), &String::from_utf8_lossy(&clock), &zone, out);
    }

    /// The same for a date. `clock` and `zone` are empty, or start with a space.
    pub(crate) fn write(self, days: i64, clock: &str, zone: &str, out: &mut Vec<u8>) {
        let (year, month, day) = civil_from_days(days);
        let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
        let has_names = self.format == DateFormat::Postgres && !clock.is_empty();
        let month =
            if has_names { MONTHS[month as usize - 1].to_owned() } else { format!("{month:02}") };
        let day = format!("{day:02}");
        let [first, second] = if self.order == DateOrder::Dmy || self.format == DateFormat::German {
            [day, month]
        } else {
            [month, day]
        };
        let separator = match self.format {
            _ if has_names => {
                return put(
                    out,
                    format_args!(
                        "{} {first} {second}{clock} {year:04}{zone}{era}",
                        WEEKDAYS[days.rem_euclid(7) as usize]
                    ),
                );
            }
            DateFormat::Iso | DateFormat::Postgres => '-',
            DateFormat::Sql => '/',
            DateFormat::German => '.',
        };
        put(out, format_args!("{first}{separator}{second}{separator}{year:04}{clock}{zone}{era}"));
    }
}

impl fmt::Display for DateStyle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, {}",
            ["ISO", "SQL", "Postgres", "German"][self.format as usize],
            ["MDY", "DMY", "YMD"][self.order as usize]
        )
    }
}
