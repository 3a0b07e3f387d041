//! The template interpreter: blocks, variables and values.

use super::functions::{Machine, call};
use super::syntax::{BlockKind, Node, Operand, Pipeline};
use super::{InterfaceAddress, NOTHING};

/// The maximum number of evaluation steps. The limit is needed because nested loops multiply the number of steps.
const MAX_STEPS: usize = 100_000;

/// The value of an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Addresses(Vec<InterfaceAddress>),
    Address(InterfaceAddress),
    Text(String),
    Number(i64),
    Bool(bool),
    Nothing,
}

impl Value {
    /// Returns whether the value counts as true.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Addresses(all) => !all.is_empty(),
            Self::Address(_) => true,
            Self::Text(text) => !text.is_empty(),
            Self::Number(number) => *number != 0,
            Self::Bool(value) => *value,
            Self::Nothing => false,
        }
    }

    /// Returns the value as template output.
    pub(super) fn shown(&self) -> Result<String, String> {
        match self {
            Self::Addresses(_) => {
                Err("the result is a list of addresses, not a string: end the pipeline with attr \"address\""
                    .to_owned())
            }
            Self::Address(found) => Ok(found.address.to_string()),
            Self::Text(text) => Ok(text.clone()),
            Self::Number(number) => Ok(number.to_string()),
            Self::Bool(value) => Ok(value.to_string()),
            Self::Nothing => Ok(String::new()),
        }
    }
}

/// The state of one template evaluation.
pub(super) struct Runner<'a> {
    machine: &'a Machine<'a>,
    /// The variables in scope. A later variable shadows an earlier one of the same name.
    variables: Vec<(String, Value)>,
    output: String,
    steps: usize,
}

impl<'a> Runner<'a> {
    pub(super) fn new(machine: &'a Machine<'a>) -> Self {
        // `$` holds the initial value of dot (`.`), which is the list of all addresses.
        let variables = vec![(String::new(), Value::Addresses(machine.addresses.to_vec()))];
        Self { machine, variables, output: String::new(), steps: 0 }
    }

    /// Returns the output of the template. If a top-level action matches no address, its output is [`NOTHING`].
    pub(super) fn run(mut self, nodes: &[Node]) -> Result<String, String> {
        for node in nodes {
            let before = self.output.len();
            self.put(std::slice::from_ref(node), &Value::Addresses(self.machine.addresses.to_vec()))?;
            let assigns = matches!(node, Node::Output(pipeline) if !pipeline.variables.is_empty());
            if self.output.len() == before && !assigns {
                self.output.push_str(NOTHING);
            }
        }
        Ok(self.output)
    }

    /// Evaluates `nodes` and appends their output. `dot` is the value of `.` in the innermost block.
    fn put(&mut self, nodes: &[Node], dot: &Value) -> Result<(), String> {
        for node in nodes {
            self.steps += 1;
            if self.steps > MAX_STEPS {
                return Err("evaluation takes too many steps: use fewer nested range loops".to_owned());
            }
            match node {
                Node::Text(text) => self.output.push_str(text),
                Node::Output(pipeline) => {
                    let value = self.evaluate(pipeline, dot)?;
                    if pipeline.variables.is_empty() {
                        self.output.push_str(&value.shown()?);
                    } else {
                        self.assign(pipeline, [value]);
                    }
                }
                Node::Block { kind, pipeline, then, otherwise } => {
                    // A variable goes out of scope at the end of its block.
                    let outer = self.variables.len();
                    let value = self.evaluate(pipeline, dot)?;
                    self.put_block(*kind, pipeline, value, (then, otherwise), dot)?;
                    self.variables.truncate(outer);
                }
            }
        }
        Ok(())
    }

    fn put_block(
        &mut self,
        kind: BlockKind,
        pipeline: &Pipeline,
        value: Value,
        (then, otherwise): (&[Node], &[Node]),
        dot: &Value,
    ) -> Result<(), String> {
        if !value.is_true() {
            return self.put(otherwise, dot);
        }
        let items = match (kind, value) {
            (BlockKind::Range, Value::Addresses(all)) => all.into_iter().map(Value::Address).collect(),
            (BlockKind::Range, _) => return Err("{{range}} can only iterate over a list of addresses".to_owned()),
            (_, value) => vec![value],
        };
        let outer = self.variables.len();
        for (index, item) in (0..).zip(items) {
            match &pipeline.variables[..] {
                [_, _] if kind == BlockKind::Range => self.assign(pipeline, [Value::Number(index), item.clone()]),
                _ => self.assign(pipeline, [item.clone()]),
            }
            self.put(then, if kind == BlockKind::If { dot } else { &item })?;
            self.variables.truncate(outer);
        }
        Ok(())
    }

    fn assign(&mut self, pipeline: &Pipeline, values: impl IntoIterator<Item = Value>) {
        self.variables.extend(pipeline.variables.iter().cloned().zip(values));
    }

    fn evaluate(&self, pipeline: &Pipeline, dot: &Value) -> Result<Value, String> {
        let mut last = None;
        for command in &pipeline.commands {
            let (first, rest) = command.split_first().ok_or("a function or value is missing in the pipeline")?;
            let arguments = rest.iter().map(|operand| self.value(operand, dot)).chain(last.map(Ok));
            let arguments = arguments.collect::<Result<Vec<_>, _>>()?;
            last = Some(match first {
                Operand::Name(name) => call(name, arguments, self.machine)?,
                _ if arguments.is_empty() => self.value(first, dot)?,
                _ => {
                    return Err("the template passes arguments to a value that is not a function".to_owned());
                }
            });
        }
        last.ok_or_else(|| "a function or value is missing in the pipeline".to_owned())
    }

    fn value(&self, operand: &Operand, dot: &Value) -> Result<Value, String> {
        Ok(match operand {
            Operand::Name(name) => call(name, Vec::new(), self.machine)?,
            Operand::Variable(name) => {
                let variable = self.variables.iter().rev().find(|(known, _)| known == name);
                variable.map(|(_, value)| value.clone()).ok_or_else(|| format!("undefined variable ${name}"))?
            }
            Operand::Dot => dot.clone(),
            Operand::Field(name) => match (&**name, dot) {
                ("Name", Value::Address(found)) => Value::Text(found.interface.clone()),
                ("SockAddr", Value::Address(found)) => Value::Text(found.address.to_string()),
                _ => return Err(format!("unknown field .{name}")),
            },
            Operand::Text(text) => Value::Text(text.clone()),
            Operand::Number(number) => Value::Number(*number),
            Operand::Nested(pipeline) => self.evaluate(pipeline, dot)?,
        })
    }
}
