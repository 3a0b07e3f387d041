//! Completes a DNS answer by resolving the target host names of its CNAME, SRV and NS records.

use std::collections::BTreeSet;

use super::{Answer, Data, Kind, Question, Record};

/// The maximum number of follow-up questions for one answer. The limit is needed because a CNAME chain may never end.
const MAX_QUESTIONS: usize = 32;

/// A DNS answer that is being completed by resolving its target names (RFC 1034 section 4.3.2, step 3a). Stub resolvers
/// such as glibc's do not follow these names themselves.
#[derive(Clone, Debug)]
pub struct Following {
    question: Question,
    answer: Answer,
    /// The names that have already been queried, in lowercase.
    asked: BTreeSet<String>,
    /// The remaining budget of follow-up DNS lookups for this answer.
    left: usize,
}

impl Following {
    /// Starts the resolution with the initial answer to `question`.
    #[must_use]
    pub fn new(question: &Question, answer: Answer) -> Self {
        Self { question: question.clone(), answer, asked: BTreeSet::new(), left: MAX_QUESTIONS }
    }

    /// Returns a follow-up question for each unresolved target name. A name is unresolved if the answer has no records
    /// for it yet. An empty list means that the answer is complete.
    pub fn questions(&mut self) -> Vec<Question> {
        let kinds = self.kinds();
        let Answer { answers, additionals, .. } = &self.answer;
        let targets = answers.iter().chain(additionals).filter_map(Record::target);
        // Hosts in the cluster already come with their addresses, so most answers need no follow-up.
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

    /// Adds the records that were found for a follow-up question.
    pub fn add(&mut self, question: &Question, found: Vec<Record>) {
        let section = match self.question.kind {
            Kind::A | Kind::Aaaa => &mut self.answer.answers,
            _ => &mut self.answer.additionals,
        };
        for mut record in found {
            // Other servers may return the name in a different case.
            if record.name.eq_ignore_ascii_case(&question.name) {
                record.name.clone_from(&question.name);
            }
            if matches!(record.data, Data::A(_) | Data::Aaaa(_) | Data::Cname(_)) && !section.contains(&record) {
                section.push(record);
            }
        }
    }

    /// Returns the answer, including all records that were added.
    #[must_use]
    pub fn into_answer(self) -> Answer {
        self.answer
    }

    /// Returns the record types to look up for target names.
    fn kinds(&self) -> &'static [Kind] {
        match self.question.kind {
            Kind::A => &[Kind::A],
            Kind::Aaaa => &[Kind::Aaaa],
            Kind::Srv | Kind::Ns => &[Kind::A, Kind::Aaaa],
            _ => &[],
        }
    }
}
