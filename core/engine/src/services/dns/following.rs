//! Other names in answers: an answer is whole once it says where they lead.

use std::collections::BTreeSet;

use super::{Answer, Data, Kind, Question, Record};

/// Most questions about other names for the sake of one answer. A chain of names may go in circles.
const MAX_QUESTIONS: usize = 32;

/// An answer, and the way behind the names that it leads to (RFC 1034 section 4.3.2, step 3a). Stub resolvers such as glibc's do not go
/// on by themselves.
#[derive(Clone, Debug)]
pub struct Following {
    question: Question,
    answer: Answer,
    /// Names that were asked for, in lower case.
    asked: BTreeSet<String>,
    /// Questions that may still be asked.
    left: usize,
}

impl Following {
    /// Begins with the answer to a question.
    #[must_use]
    pub fn new(question: &Question, answer: Answer) -> Self {
        Self { question: question.clone(), answer, asked: BTreeSet::new(), left: MAX_QUESTIONS }
    }

    /// Returns questions about the names that the answer leads to without saying where they are. Without any, it is whole.
    pub fn questions(&mut self) -> Vec<Question> {
        let kinds = self.kinds();
        let Answer { answers, additionals, .. } = &self.answer;
        let targets = answers.iter().chain(additionals).filter_map(Record::target);
        // Hosts of the cluster come with their addresses: most answers end here.
        let known: BTreeSet<&str> = answers.iter().chain(additionals).map(|record| &*record.name).collect();
        let open: BTreeSet<&str> = targets.filter(|_| !kinds.is_empty()).filter(|name| !known.contains(name)).collect();
        let mut questions = Vec::new();
        for name in open {
            if self.left < kinds.len() {
                break;
            }
            if self.asked.insert(name.to_ascii_lowercase()) {
                self.left -= kinds.len();
                questions.extend(kinds.iter().map(|kind| Question {
                    name: name.to_owned(),
                    kind: *kind,
                    ..self.question.clone()
                }));
            }
        }
        questions
    }

    /// Adds what others have answered to one of the questions.
    pub fn add(&mut self, question: &Question, found: Vec<Record>) {
        let section = match self.question.kind {
            Kind::A | Kind::Aaaa => &mut self.answer.answers,
            _ => &mut self.answer.additionals,
        };
        for mut record in found {
            // Others may write the name in another case.
            if record.name.eq_ignore_ascii_case(&question.name) {
                record.name.clone_from(&question.name);
            }
            if matches!(record.data, Data::A(_) | Data::Aaaa(_) | Data::Cname(_)) && !section.contains(&record) {
                section.push(record);
            }
        }
    }

    /// Returns the answer with all that was found.
    #[must_use]
    pub fn into_answer(self) -> Answer {
        self.answer
    }

    /// Returns the types of the records that are needed of other names.
    fn kinds(&self) -> &'static [Kind] {
        match self.question.kind {
            Kind::A => &[Kind::A],
            Kind::Aaaa => &[Kind::Aaaa],
            Kind::Srv | Kind::Ns => &[Kind::A, Kind::Aaaa],
            _ => &[],
        }
    }
}
