//! Corrections of p-values for multiple comparisons.

/// Applies Holm's step-down correction (1979), which bounds the probability of any false rejection.
/// Returns the adjusted p-values in input order.
pub fn holm(p: &[f64]) -> Vec<f64> {
    let order = ascending_order(p);
    let count = p.len();
    let mut adjusted = vec![0.0; p.len()];
    let mut largest = 0.0_f64;
    for (rank, index) in order.into_iter().enumerate() {
        largest = largest.max((p[index] * (count - rank) as f64).min(1.0));
        adjusted[index] = largest;
    }
    adjusted
}

/// Applies the Benjamini-Hochberg step-up correction (1995), which bounds the false discovery rate:
/// the expected proportion of rejections that are false.
pub fn benjamini_hochberg(p: &[f64]) -> Vec<f64> {
    let order = ascending_order(p);
    let count = p.len();
    let mut adjusted = vec![0.0; p.len()];
    let mut smallest = 1.0_f64;
    for (rank, index) in order.into_iter().enumerate().rev() {
        smallest = smallest.min(p[index] * count as f64 / (rank + 1) as f64);
        adjusted[index] = smallest;
    }
    adjusted
}

fn ascending_order(p: &[f64]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..p.len()).collect();
    order.sort_by(|a, b| p[*a].total_cmp(&p[*b]));
    order
}
