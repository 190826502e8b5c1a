//! Cron expressions: `minute hour day month weekday`, as in crontab.

use super::ParseError;

const ALLOWED: &str = "minute hour day month weekday, e.g. \"30 3 * * mon-fri\" or \"*/15 * * * *\", or @hourly, @daily, \
                       @weekly, @monthly, @yearly";
const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Parsed cron expression. Each field is a bit set of the values that match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cron {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    /// Bit 0 = Sunday.
    weekdays: u64,
    /// The expression restricts both the day and the weekday. One match is then enough, as in crontab.
    is_either_day: bool,
    /// The minute or the hour starts with `*`, so the job repeats during the day.
    is_recurring: bool,
}

/// Name of a field, its minimum and maximum, and names for its values.
type Field = (&'static str, u32, u32, &'static [&'static str]);

const FIELDS: [Field; 5] = [
    ("minute", 0, 59, &[]),
    ("hour", 0, 23, &[]),
    ("day", 1, 31, &[]),
    ("month", 1, 12, &MONTHS),
    ("weekday", 0, 7, &WEEKDAYS),
];

impl Cron {
    /// Parses a cron expression or a shortcut such as `@daily`.
    ///
    /// # Errors
    /// Returns an error if crontab would not accept the text, or if it describes a day that does not exist.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let error = |problem: String| ParseError::new(text, problem, ALLOWED);
        let line = match text.trim() {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            line => line,
        };
        let words: Vec<&str> = line.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = words[..] else {
            return Err(error(format!("{} fields instead of 5", words.len())));
        };
        let read = |text: &str, at: usize| field(text, FIELDS[at]).map_err(error);
        let of_week = read(weekdays, 4)?;
        let cron = Self {
            minutes: read(minutes, 0)?,
            hours: read(hours, 1)?,
            days: read(days, 2)?,
            months: read(months, 3)?,
            // Weekday 7 also means Sunday.
            weekdays: (of_week | of_week >> 7) & 0x7f,
            is_either_day: !days.starts_with('*') && !weekdays.starts_with('*'),
            is_recurring: minutes.starts_with('*') || hours.starts_with('*'),
        };
        let longest = |month: u32| match month {
            2 => 29,
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        let is_possible = (1..=12).any(|month| has(cron.months, month) && cron.days & ((2 << longest(month)) - 1) != 0);
        if is_possible || cron.is_either_day {
            Ok(cron)
        } else {
            Err(error("this day does not exist in any year".into()))
        }
    }

    /// Returns whether the expression matches a day. `weekday` starts with Sunday = 0.
    #[must_use]
    pub fn has_day(&self, month: u32, day: u32, weekday: u32) -> bool {
        let (is_day, is_weekday) = (has(self.days, day), has(self.weekdays, weekday));
        has(self.months, month) && if self.is_either_day { is_day || is_weekday } else { is_day && is_weekday }
    }

    /// Returns whether the job repeats during the day instead of running at fixed times. If the clock shows an hour
    /// twice, such a job also runs in the second one, as in crontab.
    #[must_use]
    pub fn is_recurring(&self) -> bool {
        self.is_recurring
    }

    /// Returns the matching hours and minutes of a day, in order.
    pub fn times(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        let minutes = |hour| (0..60).filter(|minute| has(self.minutes, *minute)).map(move |minute| (hour, minute));
        (0..24).filter(|hour| has(self.hours, *hour)).flat_map(minutes)
    }
}

fn has(set: u64, value: u32) -> bool {
    set >> value & 1 == 1
}

fn field(text: &str, (name, least, greatest, words): Field) -> Result<u64, String> {
    let value = |word: &str| {
        let at = words.iter().position(|known| known.eq_ignore_ascii_case(word));
        let number = at.and_then(|at| u32::try_from(at).ok()).map(|at| at + least).or_else(|| word.parse().ok());
        number
            .filter(|number| (least..=greatest).contains(number))
            .ok_or_else(|| format!("{name} is \"{word}\", not {least}-{greatest}"))
    };
    let mut set = 0;
    for item in text.split(',') {
        let (range, step) = item.split_once('/').map_or((item, None), |(range, step)| (range, Some(step)));
        let (from, to) = match range.split_once('-') {
            _ if range == "*" => (least, greatest),
            Some((from, to)) => (value(from)?, value(to)?),
            None if step.is_some() => (value(range)?, greatest),
            None => (value(range)?, value(range)?),
        };
        let step = match step.map(str::parse) {
            None => 1,
            Some(Ok(step @ 1..)) => step,
            Some(_) => return Err(format!("{name} step is \"{}\"", step.unwrap_or_default())),
        };
        if from > to {
            return Err(format!("{name} range {from}-{to} ends before it starts"));
        }
        set |= (from..=to).step_by(step).fold(0, |set, value| set | 1 << value);
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_as_crontab_reads_them() {
        let cron = Cron::parse("5,50-52 */6 1 jan-MAR *").unwrap();
        assert_eq!(cron.times().count(), 16);
        assert_eq!(cron.times().take(5).collect::<Vec<_>>(), [(0, 5), (0, 50), (0, 51), (0, 52), (6, 5)]);
        assert!(cron.has_day(3, 1, 4) && !cron.has_day(4, 1, 4) && !cron.has_day(3, 2, 4));
        let weekly = Cron::parse("@weekly").unwrap();
        assert!(weekly.has_day(5, 9, 0) && !weekly.has_day(5, 9, 1));
        assert_eq!(Cron::parse("0 0 * * 7"), Cron::parse("0 0 * * sun"));
        let either = Cron::parse("0 0 13 * fri").unwrap();
        assert!(either.has_day(5, 13, 2) && either.has_day(5, 1, 5) && !either.has_day(5, 1, 4));
    }

    #[test]
    fn an_invalid_schedule_is_reported() {
        for (text, problem) in [
            ("", "0 fields instead of 5"),
            ("* * * *", "4 fields instead of 5"),
            ("60 * * * *", "minute is \"60\", not 0-59"),
            ("* * * foo *", "month is \"foo\", not 1-12"),
            ("* 5-2 * * *", "hour range 5-2 ends before it starts"),
            ("*/0 * * * *", "minute step is \"0\""),
            ("0 0 31 2,4 *", "this day does not exist in any year"),
        ] {
            assert_eq!(Cron::parse(text).unwrap_err().problem, problem, "{text}");
        }
    }
}
