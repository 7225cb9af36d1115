//! The calendar day that a run works on.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use jiff::civil::Date;

use crate::diagnostic::excerpt;
use crate::model::Pipeline;

/// A date, written as `YYYY-MM-DD`. Those texts sort like their dates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Day(pub(crate) Date);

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
    /// Makes `requested` the date parameter unless it is empty, and checks the date among a run's
    /// `params`. The default need not be a date; a run with such a default has none.
    ///
    /// # Errors
    /// Fails if a schedule sets another parameter, or if the value is no date.
    pub fn resolve_date_param(
        &mut self,
        requested: &str,
        params: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        if !requested.is_empty() {
            let Some((name, _)) = self.params.get_key_value(requested) else {
                return Err(format!("the pipeline has no parameter `{}`", excerpt(requested)));
            };
            if let Some(known) = &self.date_param
                && known != name
            {
                return Err(format!(
                    "the pipeline's date parameter is `{known}`, not `{name}`; write `--days \
                     {known}=FIRST..LAST`"
                ));
            }
            self.date_param = Some(name.clone());
        }

        let Some(name) = &self.date_param else { return Ok(()) };
        match params.get(name.as_str()) {
            Some(value) if !self.is_default_value(name.as_str(), value) => value
                .parse::<Day>()
                .map(drop)
                .map_err(|reason| format!("parameter `{name}` is the run's date, but {reason}")),
            _ => Ok(()),
        }
    }

    /// Returns whether `value` is the default of the parameter `name`.
    pub fn is_default_value(&self, name: &str, value: &str) -> bool {
        let default = self.params.get(name).and_then(|param| param.default.as_ref());
        default.map(ToString::to_string).as_deref() == Some(value)
    }
}
