//! A small, tolerant Python parser that extracts calls and their arguments. It never executes code,
//! and skips whatever it does not understand.

mod tokens;

use std::collections::BTreeMap;

use tokens::{PyToken, tokens};

/// A Python value, as far as it can be determined statically.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum PyValue {
    None,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
    List(Vec<PyValue>),
    /// A name or an expression, as written.
    Code(String),
}

/// A call expression: the dotted name and the arguments in order.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PyCall {
    pub(super) name: String,
    /// The variable that the result is assigned to: `parser` in `parser = ArgumentParser()`.
    pub(super) assigned_to: Option<String>,
    /// The parenthesized value before the dot: `"x"` in `Path("x").open()`.
    pub(super) receiver: Option<PyValue>,
    pub(super) positional: Vec<PyValue>,
    pub(super) keywords: Vec<(String, PyValue)>,
}

impl PyCall {
    /// Returns the last component of the dotted name.
    pub(super) fn method(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }
    /// Returns the value of a keyword argument.
    pub(super) fn keyword(&self, name: &str) -> Option<&PyValue> {
        self.keywords.iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }
}

/// Returns all calls in `text`, including nested ones, in order of their start.
pub(super) fn calls(text: &str) -> Vec<PyCall> {
    let tokens = tokens(text);
    let mut calls = Vec::new();
    for (index, pair) in tokens.windows(2).enumerate() {
        let [PyToken::Name(name), PyToken::Punct('(')] = pair else { continue };
        let is_definition = index > 0
            && matches!(&tokens[index - 1], PyToken::Name(word) if word == "def" || word == "class");
        if !is_definition {
            let mut call = parse_call(name, &tokens[index + 2..]);
            if let [.., PyToken::Name(variable), PyToken::Punct('=')] = &tokens[..index] {
                call.assigned_to = Some(variable.clone());
            }
            call.receiver = receiver(&tokens[..index]);
            calls.push(call);
        }
    }
    calls
}

/// Returns the parenthesized value, if `before` ends with `).`.
fn receiver(before: &[PyToken]) -> Option<PyValue> {
    let [before @ .., PyToken::Punct(')'), PyToken::Punct('.')] = before else { return None };
    let inner_len = before
        .iter()
        .rev()
        .take(PATH_TOKENS_MAX)
        .position(|token| *token == PyToken::Punct('('))?;
    let inner: Vec<&PyToken> = before[before.len() - inner_len..].iter().collect();
    Some(parse_value(&inner))
}

/// Returns the variables that are assigned a path, as in `MODEL = Path("models") / "net.pt"`, each
/// with its first value.
pub(super) fn constants(text: &str) -> BTreeMap<String, String> {
    let mut constants = BTreeMap::new();
    let tokens = tokens(text);
    for (index, pair) in tokens.windows(2).enumerate() {
        let [PyToken::Name(name), PyToken::Punct('=')] = pair else { continue };
        let is_keyword_argument =
            index > 0 && matches!(tokens[index - 1], PyToken::Punct('(' | ','));
        if is_keyword_argument || constants.contains_key(name) {
            continue;
        }

        // The tokens do not mark statement boundaries, so take the longest prefix that is a path.
        let rest: Vec<&PyToken> = tokens[index + 2..].iter().take(PATH_TOKENS_MAX).collect();
        let path = (1..=rest.len())
            .rev()
            .find_map(|end| evaluate_path(&parse_value(&rest[..end]), &constants));
        if let Some(path) = path {
            constants.insert(name.clone(), path);
        }
    }
    constants
}

/// Evaluates a value as a path: a literal, a known constant, or several of them joined.
pub(super) fn evaluate_path(
    value: &PyValue,
    constants: &BTreeMap<String, String>,
) -> Option<String> {
    let code = match value {
        PyValue::Text(text) => return Some(text.clone()),
        PyValue::Code(code) => code,
        _ => return None,
    };

    let join_prefixes = ["os.path.join ( ", "path.join ( ", "join ( "];
    let parts: Vec<&str> = match join_prefixes.iter().find_map(|call| code.strip_prefix(call)) {
        Some(inner) => inner.strip_suffix(" )")?.split(" , ").collect(),
        None => code.split(" / ").collect(),
    };
    let evaluate_part = |part: &str| {
        let unwrapped = ["Path ( ", "pathlib.Path ( ", "str ( "]
            .iter()
            .find_map(|call| part.strip_prefix(call)?.strip_suffix(" )"))
            .unwrap_or(part);
        let quoted = unwrapped.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
        quoted
            .filter(|text| !text.contains('"'))
            .map(str::to_owned)
            .or_else(|| constants.get(unwrapped).cloned())
    };

    let parts: Option<Vec<String>> = parts.into_iter().map(evaluate_part).collect();
    Some(parts?.iter().map(|part| part.trim_end_matches('/')).collect::<Vec<_>>().join("/"))
}

/// A parameter of a function.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PyParameter {
    pub(super) name: String,
    /// The names in the type annotation.
    pub(super) annotation: Vec<String>,
    pub(super) default: Option<PyValue>,
    /// A call in the annotation or the default, such as `typer.Option(…)`.
    pub(super) call: Option<PyCall>,
}

/// Returns the parameters of `function`, or an empty list if it is not defined.
pub(super) fn signature(text: &str, function: &str) -> Vec<PyParameter> {
    let tokens = tokens(text);
    let is_definition = |window: &[PyToken]| matches!(window, [PyToken::Name(def), PyToken::Name(name), PyToken::Punct('(')] if def == "def" && name == function);
    let Some(index) = tokens.windows(3).position(is_definition) else { return Vec::new() };

    let mut parameters = Vec::new();
    for argument in split_arguments(&tokens[index + 3..]) {
        let Some(PyToken::Name(name)) = argument.first() else { continue };
        let equals_index = find_outside_brackets(&argument, '=').unwrap_or(argument.len());
        let call = argument.windows(2).enumerate().find_map(|(index, pair)| match pair {
            [PyToken::Name(name), PyToken::Punct('(')] => {
                let rest: Vec<PyToken> =
                    argument[index + 2..].iter().map(|token| (*token).clone()).collect();
                Some(parse_call(name, &rest))
            }
            _ => None,
        });
        let words = argument[1..equals_index].iter().filter_map(|token| match token {
            PyToken::Name(word) => Some(word.clone()),
            _ => None,
        });

        parameters.push(PyParameter {
            name: name.clone(),
            annotation: words.collect(),
            default: argument
                .get(equals_index + 1..)
                .filter(|rest| !rest.is_empty())
                .map(parse_value),
            call,
        });
    }
    parameters
}

/// Returns the position of the first `mark` outside all brackets.
fn find_outside_brackets(tokens: &[&PyToken], mark: char) -> Option<usize> {
    let mut depth = 0usize;
    tokens.iter().position(|token| {
        match token {
            PyToken::Punct('(' | '[' | '{') => depth += 1,
            PyToken::Punct(')' | ']' | '}') => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && **token == PyToken::Punct(mark)
    })
}

/// Returns all string literals in `text`.
pub(super) fn strings(text: &str) -> Vec<String> {
    tokens(text)
        .into_iter()
        .filter_map(|token| match token {
            PyToken::Text(text) => Some(text),
            _ => None,
        })
        .collect()
}

/// Returns the names in `text`, with dotted names split into their parts.
pub(super) fn identifiers(text: &str) -> Vec<String> {
    let names = tokens(text).into_iter().filter_map(|token| match token {
        PyToken::Name(name) => Some(name),
        _ => None,
    });
    names.flat_map(|name| name.split('.').map(str::to_owned).collect::<Vec<_>>()).collect()
}

/// A variable that is assigned an element of `sys.argv`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ArgvBinding {
    /// The index into `sys.argv`. Arguments start at 1; 0 is the script.
    pub(super) index: usize,
    pub(super) name: String,
    /// The conversion function, such as `int`.
    pub(super) conversion: Option<String>,
    /// The default in `… if len(sys.argv) > N else DEFAULT`.
    pub(super) default: Option<PyValue>,
}

/// Returns the variables that are assigned elements of `sys.argv`.
pub(super) fn argv_bindings(text: &str) -> Vec<ArgvBinding> {
    let tokens = tokens(text);
    let mut bindings = Vec::new();
    for equals_index in 1..tokens.len() {
        let PyToken::Punct('=') = &tokens[equals_index] else { continue };
        // `==` is a comparison, not an assignment.
        if tokens.get(equals_index + 1) == Some(&PyToken::Punct('='))
            || tokens[equals_index - 1] == PyToken::Punct('=')
        {
            continue;
        }

        let names = assignment_targets(&tokens[..equals_index]);
        let value = &tokens[equals_index + 1..];
        let first_index = match value {
            [
                PyToken::Name(argv),
                PyToken::Punct('['),
                PyToken::Name(from),
                PyToken::Punct(':'),
                ..,
            ] if is_argv(argv) && !names.is_empty() => from.parse::<usize>().unwrap_or(0),
            [PyToken::Name(argv), ..] if is_argv(argv) && names.len() > 1 => 0,
            _ => match (parse_argv_element(value), names.as_slice()) {
                (Some((index, converted, rest)), [name]) => {
                    let default = parse_else_default(rest);
                    bindings.push(ArgvBinding {
                        index,
                        name: name.clone(),
                        conversion: converted,
                        default,
                    });
                    continue;
                }
                _ => continue,
            },
        };

        // An unpacked list has no defaults.
        bindings.extend(names.into_iter().enumerate().map(|(offset, name)| ArgvBinding {
            index: first_index.saturating_add(offset),
            name,
            conversion: None,
            default: None,
        }));
    }
    bindings
}

fn is_argv(name: &str) -> bool {
    matches!(name, "sys.argv" | "argv")
}

/// Returns the assignment targets, such as `a, b`, at the end of `tokens`, from left to right.
fn assignment_targets(tokens: &[PyToken]) -> Vec<String> {
    let mut names = Vec::new();
    let mut rest = tokens;
    while let [before @ .., PyToken::Name(name)] = rest {
        if name.contains('.') {
            break;
        }
        names.push(name.clone());
        match before {
            [before @ .., PyToken::Punct(',')] => rest = before,
            _ => break,
        }
    }
    names.reverse();
    names
}

/// Parses `sys.argv[N]` or `int(sys.argv[N])`. Returns the index, the conversion and the remaining
/// tokens.
fn parse_argv_element(tokens: &[PyToken]) -> Option<(usize, Option<String>, &[PyToken])> {
    match tokens {
        [
            PyToken::Name(argv),
            PyToken::Punct('['),
            PyToken::Name(index),
            PyToken::Punct(']'),
            rest @ ..,
        ] if is_argv(argv) => Some((index.parse().ok()?, None, rest)),
        // Match one level without recursion, because a file can nest calls arbitrarily deep.
        [
            PyToken::Name(convert),
            PyToken::Punct('('),
            PyToken::Name(argv),
            PyToken::Punct('['),
            PyToken::Name(index),
            PyToken::Punct(']'),
            PyToken::Punct(')'),
            rest @ ..,
        ] if is_argv(argv) => Some((index.parse().ok()?, Some(convert.clone()), rest)),
        _ => None,
    }
}

/// Maximum number of tokens between an argument and its default.
const DEFAULT_TOKENS_MAX: usize = 16;

fn parse_else_default(tokens: &[PyToken]) -> Option<PyValue> {
    if tokens.first() != Some(&PyToken::Name("if".into())) {
        return None;
    }

    let else_index = tokens
        .iter()
        .take(DEFAULT_TOKENS_MAX)
        .position(|token| *token == PyToken::Name("else".into()))?;
    let literal = match &tokens[else_index + 1..] {
        [
            PyToken::Name(path),
            PyToken::Punct('('),
            text @ PyToken::Text(_),
            PyToken::Punct(')'),
            ..,
        ] if matches!(path.as_str(), "Path" | "pathlib.Path" | "str") => parse_value(&[text]),
        [PyToken::Punct('-'), number @ PyToken::Name(_), ..] => {
            parse_value(&[&PyToken::Punct('-'), number])
        }
        [token, ..] => parse_value(&[token]),
        [] => return None,
    };
    (!matches!(literal, PyValue::Code(_) | PyValue::None)).then_some(literal)
}

/// Maximum number of tokens in a path expression.
const PATH_TOKENS_MAX: usize = 12;

/// Maximum number of tokens examined in one call's arguments.
const ARGUMENT_TOKENS_MAX: usize = 400;

fn parse_call(name: &str, tokens: &[PyToken]) -> PyCall {
    let mut call = PyCall {
        name: name.to_owned(),
        assigned_to: None,
        receiver: None,
        positional: Vec::new(),
        keywords: Vec::new(),
    };
    for argument in split_arguments(tokens) {
        add_argument(&mut call, &argument);
    }
    call
}

/// Splits `tokens` into arguments, up to the closing parenthesis.
fn split_arguments(tokens: &[PyToken]) -> Vec<Vec<&PyToken>> {
    let mut depth = 0usize;
    let mut arguments: Vec<Vec<&PyToken>> = vec![Vec::new()];
    for token in tokens.iter().take(ARGUMENT_TOKENS_MAX) {
        match token {
            PyToken::Punct('(' | '[' | '{') => depth += 1,
            PyToken::Punct(')' | ']' | '}') if depth == 0 => break,
            PyToken::Punct(')' | ']' | '}') => depth -= 1,
            PyToken::Punct(',') if depth == 0 => {
                arguments.push(Vec::new());
                continue;
            }
            _ => {}
        }
        arguments.last_mut().expect("the argument list is never empty").push(token);
    }
    arguments
}

fn add_argument(call: &mut PyCall, argument: &[&PyToken]) {
    match argument {
        [] => {}
        [PyToken::Name(key), PyToken::Punct('='), rest @ ..]
            if !matches!(rest, [PyToken::Punct('='), ..]) =>
        {
            call.keywords.push((key.clone(), parse_value(rest)));
        }
        expression => call.positional.push(parse_value(expression)),
    }
}

fn parse_value(tokens: &[&PyToken]) -> PyValue {
    match tokens {
        [PyToken::Name(word)] => parse_word(word),
        [PyToken::Punct('-'), PyToken::Name(word)] => match parse_word(word) {
            PyValue::Int(number) => PyValue::Int(-number),
            PyValue::Float(number) => PyValue::Float(-number),
            _ => PyValue::Code(format!("-{word}")),
        },
        // Python concatenates adjacent string literals.
        texts
            if !texts.is_empty() && texts.iter().all(|token| matches!(token, PyToken::Text(_))) =>
        {
            let parts = texts.iter().filter_map(|token| match token {
                PyToken::Text(text) => Some(text.as_str()),
                _ => None,
            });
            PyValue::Text(parts.collect())
        }
        [PyToken::Name(path), PyToken::Punct('('), PyToken::Text(text), PyToken::Punct(')')]
            if matches!(path.as_str(), "Path" | "pathlib.Path" | "str") =>
        {
            PyValue::Text(text.clone())
        }
        [PyToken::Punct('[' | '('), inner @ .., PyToken::Punct(']' | ')')] => parse_list(inner),
        expression => PyValue::Code(
            expression.iter().map(|token| token_source(token)).collect::<Vec<_>>().join(" "),
        ),
    }
}

/// Parses a flat list. A list with nested brackets is treated as code.
fn parse_list(inner: &[&PyToken]) -> PyValue {
    if inner.iter().any(|token| matches!(token, PyToken::Punct('(' | '[' | '{' | ')' | ']' | '}')))
    {
        return PyValue::Code("[…]".into());
    }

    let items =
        inner.split(|token| matches!(token, PyToken::Punct(','))).filter(|item| !item.is_empty());
    PyValue::List(items.map(parse_list_item).collect())
}

fn parse_list_item(item: &[&PyToken]) -> PyValue {
    match item {
        [PyToken::Name(_) | PyToken::Text(_)] | [PyToken::Punct('-'), PyToken::Name(_)] => {
            parse_value(item)
        }
        expression => PyValue::Code(expression.iter().map(|token| token_source(token)).collect()),
    }
}

fn token_source(token: &PyToken) -> String {
    match token {
        PyToken::Name(word) => word.clone(),
        PyToken::Text(text) => format!("{text:?}"),
        PyToken::Punct(mark) => mark.to_string(),
    }
}

fn parse_word(word: &str) -> PyValue {
    let digits = word.replace('_', "");
    match word {
        "None" => PyValue::None,
        "True" => PyValue::Bool(true),
        "False" => PyValue::Bool(false),
        _ if word.starts_with(|c: char| c.is_ascii_digit() || c == '.') => {
            if let Ok(number) = digits.parse::<i64>() {
                return PyValue::Int(number);
            }
            match digits.parse::<f64>() {
                Ok(number) if number.is_finite() => PyValue::Float(number),
                _ => PyValue::Code(word.to_owned()),
            }
        }
        _ => PyValue::Code(word.to_owned()),
    }
}

#[cfg(test)]
mod tests;
