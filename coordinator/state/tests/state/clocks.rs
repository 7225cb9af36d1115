//! F21: wall clock jumps. Timeouts and backoff use the elapsed clock, which jumps do not affect.

use runyard_state::{Command, STATE_VERSION, SetVersion};
use runyard_types::DurationMs;

use super::common::{TestEnv, error, task};
use super::pipelines::TWO;

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

#[test]
fn f21_wall_clock_jump_does_not_shift_deadlines_or_reverse_timestamps() {
    // The observations without a jump, followed by those for each jump.
    let mut found = Vec::new();
    for jump in [0, HOUR_MS, -HOUR_MS, 10 * YEAR_MS, -10 * YEAR_MS] {
        let mut env = TestEnv::with_nodes(1, 1);
        let (version, principal) = (STATE_VERSION, "ada".to_owned());
        env.ok(Command::SetVersion(SetVersion { version, principal }));
        env.submit(TWO);
        env.resolve();
        env.place("two-1/train", &["n1"]);
        let before = env.state.clock;
        env.wall = env.wall.saturating_add_signed(jump);
        env.pass(5_000);
        let had_room = |env: &TestEnv| {
            let clock = env.state.clock;
            env.state.tasks[&task("two-1/train")].attempts[0].allocation_time(clock, clock.elapsed)
        };
        let room = had_room(&env);
        env.finish("two-1/train.1", error());
        env.release("two-1/train.1");
        env.close_logs("two-1/train.1");
        let not_before = env.state.tasks[&task("two-1/train")].not_before;
        assert!(not_before > env.state.clock.elapsed, "it is tried again after a while");
        // Correct the clock again.
        env.wall = env.wall.saturating_add_signed(-jump);
        let wait = not_before.0 - env.state.clock.elapsed.0;
        env.pass(wait - 20);
        env.try_place("two-1/train", &["n1"]).expect_err("too early");
        env.pass(20);
        env.place("two-1/train", &["n1"]);
        let clock = env.state.clock;
        assert!(clock.wall >= before.wall, "stored time went back by {jump} ms");
        found.push((room, not_before, clock.elapsed, had_room(&env)));
        env.check_replay();
    }
    assert_eq!(found[0].0, DurationMs(5_000));
    assert!(found.iter().all(|one| *one == found[0]), "{found:?}");
}
