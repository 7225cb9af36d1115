//! The calendar day that a run works on.

use std::fmt;
use std::str::FromStr;

use jiff::civil::Date;

use crate::messages::excerpt;
use crate::model::Pipeline;

/// A date, written as `YYYY-MM-DD`. Those texts sort like their dates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Day(pub Date);

impl Day {
    /// Returns the days from this one to `last`, including both.
    pub fn through(self, last: Self) -> impl Iterator<Item = Self> {
        let days = std::iter::successors(Some(self), |day| day.0.tomorrow().ok().map(Self));
        days.take_while(move |day| *day <= last)
    }
}

impl FromStr for Day {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<Date>() {
            Ok(date) if date.year() >= 0 && date.to_string() == text => Ok(Self(date)),
            _ => Err(format!("`{}` is not a date in the form YYYY-MM-DD", excerpt(text))),
        }
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Pipeline {
    /// Returns whether `value` is the default of the parameter `name`.
    pub fn is_default_value(&self, name: &str, value: &str) -> bool {
        let default = self.params.get(name).and_then(|param| param.default.as_ref());
        default.map(ToString::to_string).as_deref() == Some(value)
    }
}
