//! GPU prices. A price is a node label, because operators, agents and join tokens already describe
//! nodes with labels.

use std::str::FromStr;

use crate::constraint_error::ConstraintError;

/// The node label that gives the price of one GPU for one hour, such as `gpu-hour=2.50EUR`.
pub const PRICE_LABEL: &str = "gpu-hour";

/// Maximum number of decimal places; amounts are counted in millionths.
const DECIMALS_MAX: usize = 6;
/// Maximum number of letters in a currency.
const CURRENCY_MAX: usize = 8;

/// An amount of money in a currency.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Price {
    /// The amount in millionths of the currency's unit.
    pub micros: u64,
    /// The currency as written, such as `EUR`.
    pub currency: String,
}

impl Price {
    /// Validates a label's value if `key` is the price label.
    ///
    /// # Errors
    /// Fails if the value is not a valid price.
    pub fn check_label(key: &str, value: &str) -> Result<(), ConstraintError> {
        if key == PRICE_LABEL { value.parse::<Self>().map(drop) } else { Ok(()) }
    }
}

impl FromStr for Price {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let expected = "an amount and its currency, such as 2.50EUR";
        parse_price(text).ok_or_else(|| ConstraintError::new("price", expected, text))
    }
}

fn parse_price(text: &str) -> Option<Price> {
    let (amount, currency) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let is_alphabetic = currency.bytes().all(|byte| byte.is_ascii_alphabetic());
    // `2` is valid, but `2.` is not.
    let (integer, fraction) = amount.split_once('.').unwrap_or((amount, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if !is_alphabetic || currency.len() > CURRENCY_MAX || fraction.len() > DECIMALS_MAX {
        return None;
    }
    if !is_number(integer) || !is_number(fraction) {
        return None;
    }

    let fraction: u64 = format!("{fraction:0<DECIMALS_MAX$}").parse().ok()?;
    let micros = integer.parse::<u64>().ok()?.checked_mul(1_000_000)?.checked_add(fraction)?;
    Some(Price { micros, currency: currency.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Label;

    #[test]
    fn a_price_is_an_exact_amount_with_its_currency() {
        for (text, micros, currency) in [
            ("2.50EUR", 2_500_000, "EUR"),
            ("3USD", 3_000_000, "USD"),
            ("0.000001credits", 1, "credits"),
            ("0EUR", 0, "EUR"),
        ] {
            let currency = currency.to_owned();
            assert_eq!(text.parse::<Price>(), Ok(Price { micros, currency }), "{text}");
        }
        for bad in [
            "",
            "EUR",
            "2.50",
            "2,50EUR",
            "2.EUR",
            ".5EUR",
            "-1EUR",
            "1e5EUR",
            "1 EUR",
            "1EUR/h",
            "1.2.3EUR",
            "0.0000001EUR",
            "99999999999999EUR",
            "1ofalongname",
            "1€",
        ] {
            assert!(bad.parse::<Price>().is_err(), "{bad}");
        }
    }

    #[test]
    fn gpu_hour_label_rejects_invalid_price() {
        assert!("gpu-hour=2.50EUR".parse::<Label>().is_ok());
        let refused = "gpu-hour=cheap".parse::<Label>().expect_err("it is no price").to_string();
        assert!(
            refused.contains("`cheap` is not a valid price") && refused.contains("2.50EUR"),
            "{refused}"
        );
    }
}
