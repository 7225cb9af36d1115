//! A minimal PTX interpreter that runs a GPU kernel one thread at a time. It supports only the few
//! instructions needed.

use std::collections::HashMap;

/// Maximum number of registers of each type.
const REGISTERS: usize = 16;

/// A parsed PTX program with a single entry point.
pub(crate) struct PtxProgram {
    steps: Vec<Instruction>,
}

struct Instruction {
    /// The predicate that guards the instruction.
    only_if: Option<Operand>,
    what: Opcode,
    /// The destination register, jump target or store address.
    to: Operand,
    from: [Operand; 3],
}

enum Opcode {
    End,
    Jump,
    Store,
    /// Computes a result from the operand values.
    Compute(fn([u64; 3]) -> u64),
}

#[derive(Clone, Copy)]
enum Operand {
    /// Index into the register file, which holds integer, float, address and predicate registers in
    /// that order.
    Register(usize),
    Number(u64),
    Parameter(usize),
    /// `Block`, `Threads` and `Thread` are the block index, the block size and the thread's index
    /// in its block.
    Block,
    Threads,
    Thread,
}

fn word(value: u64) -> u32 {
    value as u32
}

fn fraction(value: u64) -> f32 {
    f32::from_bits(word(value))
}

fn what(name: &str) -> Opcode {
    Opcode::Compute(match name {
        "ret" => return Opcode::End,
        "bra" => return Opcode::Jump,
        "st.global.u32" => return Opcode::Store,
        "ld.param.u64" | "ld.param.u32" | "cvta.to.global.u64" | "mov.u32" | "mov.b32" => {
            |[a, ..]| a
        }
        "mad.lo.u32" => |[a, b, c]| word(a).wrapping_mul(word(b)).wrapping_add(word(c)).into(),
        "mul.lo.u32" => |[a, b, _]| word(a).wrapping_mul(word(b)).into(),
        "mul.wide.u32" => |[a, b, _]| u64::from(word(a)) * u64::from(word(b)),
        "add.u32" => |[a, b, _]| word(a).wrapping_add(word(b)).into(),
        "add.u64" => |[a, b, _]| a.wrapping_add(b),
        "and.b32" => |[a, b, _]| (word(a) & word(b)).into(),
        "or.b32" => |[a, b, _]| (word(a) | word(b)).into(),
        "xor.b32" => |[a, b, _]| (word(a) ^ word(b)).into(),
        "shr.u32" => |[a, b, _]| (word(a) >> word(b)).into(),
        "setp.lt.u32" => |[a, b, _]| (word(a) < word(b)).into(),
        "cvt.rn.f32.u32" => |[a, ..]| (word(a) as f32).to_bits().into(),
        "fma.rn.f32" => |[a, b, c]| fraction(a).mul_add(fraction(b), fraction(c)).to_bits().into(),
        other => panic!("{other} is not known"),
    })
}

fn register(name: &str) -> Option<Operand> {
    let name = name.strip_prefix('%')?;
    let at = name.find(|c: char| c.is_ascii_digit())?;
    let kind = ["r", "f", "rd", "p"].iter().position(|kind| *kind == &name[..at])?;
    let number: usize = name[at..].parse().ok().filter(|number| *number < REGISTERS)?;
    Some(Operand::Register(kind * REGISTERS + number))
}

impl PtxProgram {
    /// Parses PTX source.
    ///
    /// # Panics
    /// Panics on an unsupported instruction or operand.
    pub(crate) fn read(text: &str) -> Self {
        let (head, body) = text.split_once('{').expect("a body");
        let parameters = head.split(".param").skip(1);
        let parameters: Vec<&str> = parameters
            .filter_map(|one| one.split([',', ')']).next()?.split_whitespace().last())
            .collect();
        let lines = body.lines().map(str::trim).take_while(|line| *line != "}");
        let (mut labels, mut steps) = (HashMap::new(), Vec::new());
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('.')) {
            match line.strip_suffix(':') {
                Some(label) => drop(labels.insert(label, steps.len() as u64)),
                None => steps.push(line.trim_end_matches(';')),
            }
        }
        let place = |word: &str| match word.trim().trim_matches(['[', ']']) {
            "%ctaid.x" => Operand::Block,
            "%ntid.x" => Operand::Threads,
            "%tid.x" => Operand::Thread,
            word => register(word)
                .or_else(|| Some(Operand::Parameter(parameters.iter().position(|p| *p == word)?)))
                .or_else(|| labels.get(word).map(|step| Operand::Number(*step)))
                .or_else(|| {
                    u64::from_str_radix(word.strip_prefix("0f")?, 16).ok().map(Operand::Number)
                })
                .or_else(|| word.parse().ok().map(Operand::Number))
                .unwrap_or_else(|| panic!("{word} is not known")),
        };
        let step = |line: &&str| {
            let (only_if, line) = match line.strip_prefix('@') {
                Some(rest) => rest.split_once(' ').map(|(one, rest)| (register(one), rest)),
                None => Some((None, *line)),
            }
            .expect("an instruction");
            let (name, places) = line.split_once(' ').unwrap_or((line, ""));
            let mut places = places.split(',').filter(|word| !word.is_empty()).map(place);
            let mut next = || places.next().unwrap_or(Operand::Number(0));
            Instruction { only_if, what: what(name), to: next(), from: [next(), next(), next()] }
        };
        Self { steps: steps.iter().map(step).collect() }
    }

    /// Runs one thread and returns the address and word that it stores.
    pub(crate) fn thread(&self, number: u64, threads: u64, parameters: &[u64]) -> (u64, u32) {
        let mut registers = [0; 4 * REGISTERS];
        let (mut at, mut written) = (0, None);
        while let Some(step) = self.steps.get(at) {
            at += 1;
            let value = |place: Operand| match place {
                Operand::Register(register) => registers[register],
                Operand::Number(value) => value,
                Operand::Parameter(number) => parameters[number],
                Operand::Block => number / threads,
                Operand::Threads => threads,
                Operand::Thread => number % threads,
            };
            if step.only_if.is_some_and(|predicate| value(predicate) == 0) {
                continue;
            }
            match (&step.what, step.to) {
                (Opcode::End, _) => break,
                (Opcode::Jump, to) => at = value(to) as usize,
                (Opcode::Store, to) => written = Some((value(to), word(value(step.from[0])))),
                (Opcode::Compute(result), Operand::Register(to)) => {
                    let result = result(step.from.map(value));
                    registers[to] = result;
                }
                (Opcode::Compute(_), _) => panic!("a result goes to a register"),
            }
        }
        written.expect("it writes a word")
    }
}
