//! Finds the failures that a script ignores under `sh -c` but not under `bash -eo pipefail`.
//!
//! A command whose status the script tests is not reported, because `-e` does not apply to it.
//! Neither is a script that this parser does not understand: a false alarm is worse than a gap.

use std::ops::Range;

use super::lexer::{ShellToken, ShellWord, TokenKind, tokenize};

/// Maximum nesting of compound commands, which bounds the recursion.
const DEPTH_MAX: usize = 32;
/// Commands that practically never fail, or whose failure ends the script anyway.
const RELIABLE_COMMANDS: &[&str] = &[
    ":", "break", "continue", "date", "echo", "exec", "exit", "export", "hostname", "local",
    "printf", "pwd", "readonly", "return", "set", "shift", "sleep", "trap", "true", "umask",
    "unset", "yes",
];
/// Words that end a list of commands.
const CLOSING_KEYWORDS: &[&str] = &["then", "elif", "else", "fi", "do", "done", "esac", "}"];

/// A command that can fail without failing the script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IgnoredFailure {
    /// The byte range of the command's program in the script.
    pub(crate) program_span: Range<usize>,
    /// Whether a pipe hides the failure. Otherwise a later command does.
    pub(crate) is_piped: bool,
}

/// Returns the script's ignored failures, in the order of their commands.
pub(crate) fn ignored_failures(script: &str) -> Vec<IgnoredFailure> {
    let mut tokens = tokenize(script).unwrap_or_default();
    tokens.retain(|token| token.kind != TokenKind::Comment);

    let mut finder = FailureFinder {
        rest: &tokens,
        depth: 0,
        sets_errexit: false,
        sets_pipefail: false,
        failures: Vec::new(),
    };
    if finder.list().is_err() || !finder.rest.is_empty() {
        return Vec::new();
    }

    finder.failures.sort_by_key(|failure| failure.program_span.start);
    finder.failures
}

/// The script has a syntax error or an unsupported construct, or is nested too deeply.
struct UnsupportedScript;

/// The program that decides a construct's exit status, if it can fail.
type DecidingProgram = Result<Option<Range<usize>>, UnsupportedScript>;

struct FailureFinder<'t> {
    rest: &'t [ShellToken],
    depth: usize,
    /// Whether the script sets its own policy for failures, with `set -e` or `set +e`.
    sets_errexit: bool,
    sets_pipefail: bool,
    failures: Vec<IgnoredFailure>,
}

impl<'t> FailureFinder<'t> {
    fn take_if(&mut self, accept: impl Fn(&ShellToken) -> bool) -> Option<&'t ShellToken> {
        let (token, rest) = self.rest.split_first().filter(|(token, _)| accept(token))?;
        self.rest = rest;
        Some(token)
    }

    fn take_operator(&mut self, operators: &[&str]) -> bool {
        self.take_if(|token| token.is_operator(operators)).is_some()
    }

    fn take_keyword(&mut self, keywords: &[&str]) -> bool {
        self.take_if(|token| token.is_keyword(keywords)).is_some()
    }

    fn skip_newlines(&mut self) {
        while self.take_operator(&["\n"]) {}
    }

    /// Skips the tokens up to and including the first one that `is_end` accepts.
    fn skip_past(&mut self, is_end: impl Fn(&ShellToken) -> bool) -> Result<(), UnsupportedScript> {
        let end = self.rest.iter().position(is_end).ok_or(UnsupportedScript)?;
        self.rest = &self.rest[end + 1..];
        Ok(())
    }

    /// Records that another command runs after `program`, whatever its status.
    fn overwrite_status(&mut self, program: Option<Range<usize>>) {
        if !self.sets_errexit
            && let Some(program) = program
        {
            self.failures.push(IgnoredFailure { program_span: program, is_piped: false });
        }
    }

    /// Parses commands up to a closing keyword or operator.
    fn list(&mut self) -> DecidingProgram {
        let mut deciding_program = None;
        loop {
            while self.take_operator(&["\n", ";"]) {}
            let ends_list = |token: &ShellToken| {
                token.is_keyword(CLOSING_KEYWORDS) || token.is_operator(&[")", ";;"])
            };
            if self.rest.first().is_none_or(ends_list) {
                return Ok(deciding_program);
            }

            let mut next_command =
                self.rest.iter().take_while(|token| !matches!(token.kind, TokenKind::Operator(_)));
            if !next_command.any(|token| token.word().is_some_and(|word| word.text.contains("$?")))
            {
                self.overwrite_status(deciding_program);
            }

            let prior_failure_count = self.failures.len();
            deciding_program = self.and_or_list()?;
            if self.take_operator(&["&"]) {
                self.failures.truncate(prior_failure_count);
                deciding_program = None;
            }
        }
    }

    /// Parses a list that `keyword` must end.
    fn list_until(&mut self, keyword: &str) -> DecidingProgram {
        let deciding_program = self.list()?;
        if self.take_keyword(&[keyword]) { Ok(deciding_program) } else { Err(UnsupportedScript) }
    }

    /// Parses the condition of `if` or `while`, whose failures are expected.
    fn condition(&mut self, keyword: &str) -> Result<(), UnsupportedScript> {
        let prior_failure_count = self.failures.len();
        self.list_until(keyword)?;
        self.failures.truncate(prior_failure_count);
        Ok(())
    }

    /// Parses pipelines that are joined by `&&` and `||`.
    fn and_or_list(&mut self) -> DecidingProgram {
        let initial_failure_count = self.failures.len();
        let mut has_fallback = false;
        loop {
            let prior_failure_count = self.failures.len();
            let deciding_program = self.pipeline()?;
            let Some(operator) = self.take_if(|token| token.is_operator(&["&&", "||"])) else {
                return Ok(if has_fallback { None } else { deciding_program });
            };

            // `-e` has no effect inside a tested command, but `pipefail` does.
            let tested_failures = self.failures.split_off(prior_failure_count);
            self.failures.extend(tested_failures.into_iter().filter(|failure| failure.is_piped));

            self.skip_newlines();
            has_fallback = operator.is_operator(&["||"]);
            if has_fallback && self.rest.first().is_some_and(|next| next.is_keyword(&["true", ":"]))
            {
                self.failures.truncate(initial_failure_count);
            }
        }
    }

    fn pipeline(&mut self) -> DecidingProgram {
        let is_negated = self.take_keyword(&["!"]);
        let mut deciding_program = self.command()?;
        while self.take_operator(&["|", "|&"]) {
            if !self.sets_pipefail
                && !is_negated
                && let Some(program) = deciding_program
            {
                self.failures.push(IgnoredFailure { program_span: program, is_piped: true });
            }
            self.skip_newlines();
            deciding_program = self.command()?;
        }

        Ok(if is_negated { None } else { deciding_program })
    }

    fn command(&mut self) -> DecidingProgram {
        if self.depth == DEPTH_MAX {
            return Err(UnsupportedScript);
        }

        self.depth += 1;
        let deciding_program = if self.take_operator(&["("]) {
            let outer_options = (self.sets_errexit, self.sets_pipefail);
            let deciding_program = self.list()?;
            (self.sets_errexit, self.sets_pipefail) = outer_options;
            self.take_operator(&[")"]).then_some(deciding_program).ok_or(UnsupportedScript)?
        } else if self.take_keyword(&["{"]) {
            self.list_until("}")?
        } else if self.take_keyword(&["if"]) {
            self.if_branches()?
        } else if self.take_keyword(&["case"]) {
            self.case_branches()?
        } else if let Some(keyword) =
            self.take_if(|token| token.is_keyword(&["for", "while", "until"]))
        {
            if keyword.is_keyword(&["for"]) {
                self.skip_past(|token| token.is_keyword(&["do"]))?;
            } else {
                self.condition("do")?;
            }
            // The next iteration overwrites the status of this one.
            let deciding_program = self.list_until("done")?;
            self.overwrite_status(deciding_program);
            None
        } else {
            self.simple_command()?
        };
        self.depth -= 1;

        while self.take_if(is_redirection).is_some() {}
        Ok(deciding_program)
    }

    fn if_branches(&mut self) -> DecidingProgram {
        self.condition("then")?;
        let mut deciding_program = self.list()?;
        while !self.take_keyword(&["fi"]) {
            if self.take_keyword(&["elif"]) {
                self.condition("then")?;
            } else if !self.take_keyword(&["else"]) {
                return Err(UnsupportedScript);
            }
            deciding_program = deciding_program.or(self.list()?);
        }
        Ok(deciding_program)
    }

    fn case_branches(&mut self) -> DecidingProgram {
        self.skip_past(|token| token.is_keyword(&["in"]))?;
        let mut deciding_program = None;
        loop {
            while self.take_operator(&["\n", ";;"]) {}
            if self.take_keyword(&["esac"]) {
                return Ok(deciding_program);
            }
            self.skip_past(|token| token.is_operator(&[")"]))?;
            deciding_program = deciding_program.or(self.list()?);
        }
    }

    fn simple_command(&mut self) -> DecidingProgram {
        let length = self
            .rest
            .iter()
            .take_while(|token| token.word().is_some() || is_redirection(token))
            .count();
        if length == 0 {
            return Err(UnsupportedScript);
        }

        let (tokens, rest) = self.rest.split_at(length);
        self.rest = rest;
        if self.take_operator(&["("]) {
            return self.function_body();
        }

        let words = || tokens.iter().filter_map(|token| Some((token.word()?, token.span.clone())));
        let mut command = words().skip_while(|(word, _)| word.is_assignment());
        let Some((program, span)) = command.next() else {
            // An assignment has the status of its command substitution.
            return Ok(words()
                .find(|(word, _)| word.has_command_substitution)
                .map(|(_, span)| span));
        };

        if program.text == "set" {
            self.record_options(command.map(|(word, _)| word));
        }
        Ok((!RELIABLE_COMMANDS.contains(&program.text.as_str())).then_some(span))
    }

    /// Parses a function definition after `NAME(`. Whether `-e` applies depends on its callers.
    fn function_body(&mut self) -> DecidingProgram {
        if !self.take_operator(&[")"]) {
            return Err(UnsupportedScript);
        }
        self.skip_newlines();

        let prior_failure_count = self.failures.len();
        self.command()?;
        self.failures.truncate(prior_failure_count);
        Ok(None)
    }

    fn record_options<'w>(&mut self, arguments: impl Iterator<Item = &'w ShellWord>) {
        for option in arguments.map(|word| word.text.as_str()).take_while(|word| *word != "--") {
            self.sets_errexit |=
                option == "errexit" || option.starts_with(['-', '+']) && option.contains('e');
            self.sets_pipefail |= option == "pipefail";
        }
    }
}

fn is_redirection(token: &ShellToken) -> bool {
    matches!(token.kind, TokenKind::Redirection | TokenKind::HereDocument)
}
