//! Finds the columns of a ratio of sums. Besides metrics, they may be a numeric ground truth or
//! prediction, as in WAPE's `sum(absolute_error) / sum(y_true)`.

use super::aggregate::column_metric;
use super::columns::CellCounts;
use super::roles::Role;
use super::table::{Metric, Table};

impl Table {
    /// Looks up a column that can be summed, or explains why there is none.
    pub(crate) fn find_amount(&self, name: &str) -> Result<&Metric, String> {
        self.find_metric(name).or_else(|reason| self.label_amount(name).ok_or(reason))
    }

    fn label_amount(&self, name: &str) -> Option<&Metric> {
        let column = self.column(name)?;
        let [truth, prediction] = &self.label_amounts;
        let amount = match column.role? {
            Role::Truth => truth,
            Role::Prediction => prediction,
            _ => return None,
        };

        let read = || {
            CellCounts::of(&self.rows, column).is_numeric().then(|| {
                column_metric(&self.rows, column, self.error_row_policy, self.answer_seeds.len())
            })
        };
        amount.get_or_init(read).as_ref()
    }
}
