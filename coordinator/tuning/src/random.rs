//! Random search, with independent uniform draws.

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use runyard_types::{Digest, Name};

use crate::{Dimension, HyperparamValue, Scale, SearchPoint, SearchSpace};

/// Samples points at random.
///
/// Each hyperparameter has its own generator, derived from the seed and its name, and each trial
/// uses its own stream of that generator. Adding a hyperparameter therefore does not change the
/// others' values, and trial 7 is the same whether or not trials 0 to 6 were sampled.
///
/// Log-scale draws use the platform's `ln` and `exp`, whose last bit may differ between machines.
/// The leader therefore samples and proposes the resulting value.
#[derive(Debug, Clone)]
pub struct RandomSampler {
    space: SearchSpace,
    seed: u64,
}

impl RandomSampler {
    /// Creates a sampler for `space` whose draws are determined by `seed`.
    pub fn new(space: SearchSpace, seed: u64) -> Self {
        Self { space, seed }
    }

    /// Returns the point for the zero-based trial `number`.
    pub fn point(&self, number: u64) -> SearchPoint {
        let draw = |(name, dimension): (&Name, &Dimension)| {
            let mut generator = self.generator(name, number);
            (name.clone(), dimension.draw(&mut generator))
        };
        self.space.dimensions().map(draw).collect()
    }

    fn generator(&self, name: &Name, number: u64) -> ChaCha20Rng {
        let mut text = self.seed.to_le_bytes().to_vec();
        text.extend_from_slice(name.as_str().as_bytes());
        let mut generator = ChaCha20Rng::from_seed(*Digest::of(&text).as_bytes());
        generator.set_stream(number);
        generator
    }
}

impl Dimension {
    fn draw(&self, generator: &mut ChaCha20Rng) -> HyperparamValue {
        match self {
            Self::Choice(values) => {
                // In a validated space every choice is non-empty, and its length fits in `usize`.
                let index = below(generator, values.len() as u64) as usize;
                values[index].clone()
            }
            Self::Int { min, max } => {
                let offset = match max.abs_diff(*min).checked_add(1) {
                    Some(count) => below(generator, count),
                    None => generator.next_u64(),
                };
                // The sum is at most `max` by construction, so it does not wrap.
                HyperparamValue::Int(min.wrapping_add_unsigned(offset))
            }
            Self::Float { min, max, scale: Scale::Linear } => {
                let unit = unit(generator);
                // Interpolate with two products, because `max - min` could overflow.
                HyperparamValue::Float((min * (1.0 - unit) + max * unit).clamp(*min, *max))
            }
            Self::Float { min, max, scale: Scale::Log } => {
                let unit = unit(generator);
                let log = min.ln() * (1.0 - unit) + max.ln() * unit;
                HyperparamValue::Float(log.exp().clamp(*min, *max))
            }
        }
    }
}

/// Draws uniformly from `[0, 1)` with 53 bits of precision.
fn unit(generator: &mut ChaCha20Rng) -> f64 {
    (generator.next_u64() >> 11) as f64 * (1.0 / (1_u64 << 53) as f64)
}

/// Draws uniformly from `0..count`. Rejects draws in the incomplete last block to avoid modulo
/// bias.
fn below(generator: &mut ChaCha20Rng, count: u64) -> u64 {
    let complete = u64::MAX - u64::MAX % count;
    loop {
        let draw = generator.next_u64();
        if draw < complete {
            return draw % count;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::space::tests::{name, space};

    fn example() -> SearchSpace {
        space(&[
            ("depth", Dimension::Int { min: 2, max: 9 }),
            ("lr", Dimension::Float { min: 1e-5, max: 1e-1, scale: Scale::Log }),
            ("momentum", Dimension::Float { min: 0.0, max: 1.0, scale: Scale::Linear }),
            (
                "nesterov",
                Dimension::Choice(vec![HyperparamValue::Bool(false), HyperparamValue::Bool(true)]),
            ),
        ])
        .expect("valid")
    }

    fn float(point: &SearchPoint, key: &str) -> f64 {
        match point[&name(key)] {
            HyperparamValue::Float(x) => x,
            _ => panic!("{key} is a float"),
        }
    }

    #[test]
    fn adding_hyperparameter_does_not_change_other_samples() {
        let few = RandomSampler::new(
            space(&[("lr", Dimension::Int { min: 0, max: i64::MAX })]).expect("valid"),
            7,
        );
        let more = space(&[
            ("lr", Dimension::Int { min: 0, max: i64::MAX }),
            ("batch", Dimension::Int { min: 0, max: 99 }),
        ]);
        let more = RandomSampler::new(more.expect("valid"), 7);
        for number in 0..50 {
            assert_eq!(few.point(number)[&name("lr")], more.point(number)[&name("lr")]);
        }
    }

    #[test]
    fn samples_are_deterministic_and_vary_by_trial_and_seed() {
        let (one, two) = (RandomSampler::new(example(), 1), RandomSampler::new(example(), 2));
        assert_eq!(one.point(3), RandomSampler::new(example(), 1).point(3));
        assert_ne!(one.point(3), one.point(4));
        assert_ne!(one.point(3), two.point(3));
    }

    #[test]
    fn samples_follow_requested_distributions() {
        let random = RandomSampler::new(example(), 11);
        let points: Vec<SearchPoint> = (0..4_000).map(|number| random.point(number)).collect();
        let share = |hit: &dyn Fn(&SearchPoint) -> bool| {
            points.iter().filter(|point| hit(point)).count() as f64 / points.len() as f64
        };
        // Four standard errors of a proportion over 4,000 draws are at most 0.032.
        let near = |share: f64, expected: f64| (share - expected).abs() < 0.032;
        assert!(near(share(&|p| float(p, "momentum") < 0.25), 0.25));
        assert!(near(share(&|p| float(p, "lr") < 1e-3), 0.5), "half of the decades");
        assert!(near(share(&|p| p[&name("nesterov")] == HyperparamValue::Bool(true)), 0.5));
        for depth in 2..=9 {
            assert!(near(share(&|p| p[&name("depth")] == HyperparamValue::Int(depth)), 0.125));
        }
    }

    #[test]
    fn random_samples_are_stable_across_releases() {
        // A sweep may outlive an upgrade, so changing these numbers would change running sweeps.
        let point = RandomSampler::new(example(), 42).point(0);
        assert_eq!(point[&name("depth")], HyperparamValue::Int(7));
        assert_eq!(point[&name("momentum")], HyperparamValue::Float(0.07330012010210729));
        assert_eq!(point[&name("nesterov")], HyperparamValue::Bool(true));
        // Logarithms may differ in their last bit between platforms.
        assert!((float(&point, "lr") / 0.0004906774130413484 - 1.0).abs() < 1e-12);
    }

    proptest! {
        #[test]
        fn draws_stay_in_their_range(seed: u64, number: u64, a: i64, b: i64, x in -1e300..1e300_f64, y in -1e300..1e300_f64) {
            prop_assume!(x < y);
            let dimensions = [
                ("i", Dimension::Int { min: a.min(b), max: a.max(b) }),
                ("x", Dimension::Float { min: x, max: y, scale: Scale::Linear }),
                ("z", Dimension::Float { min: 1e-300, max: 1e300, scale: Scale::Log }),
            ];
            let point = RandomSampler::new(space(&dimensions).expect("valid"), seed).point(number);
            let HyperparamValue::Int(i) = point[&name("i")] else { panic!("an int") };
            prop_assert!((a.min(b)..=a.max(b)).contains(&i));
            prop_assert!((x..=y).contains(&float(&point, "x")));
            prop_assert!((1e-300..=1e300).contains(&float(&point, "z")));
        }
    }
}
