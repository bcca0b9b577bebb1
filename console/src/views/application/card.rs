//! One object in the tree.

use crate::icons::Icon;
use crate::ui::{self, Tone};
use maud::{Html, Output, ToHtml, html};

pub struct Card {
    pub icon: Icon,
    pub name: String,
    pub link: Option<String>,
    /// For example `Service`. Empty where the place in the tree implies it.
    pub kind: String,
    pub tone: Tone,
    /// What the tone stands for.
    pub status: String,
    /// Empty facts are skipped.
    pub facts: Vec<Html>,
    /// Stands to the right of the name.
    pub tools: Html,
    /// Buttons below the facts.
    pub actions: Html,
}

impl Card {
    pub fn new(icon: Icon, name: impl Into<String>, link: Option<String>) -> Self {
        Card {
            icon,
            name: name.into(),
            link,
            kind: String::new(),
            tone: Tone::Neutral,
            status: String::new(),
            facts: Vec::new(),
            tools: Html::default(),
            actions: Html::default(),
        }
    }

    pub fn kind(self, kind: &str) -> Self {
        Card { kind: kind.into(), ..self }
    }

    pub fn status(self, tone: Tone, status: impl Into<String>) -> Self {
        Card { tone, status: status.into(), ..self }
    }

    pub fn fact(mut self, fact: impl ToHtml) -> Self {
        self.facts.push(fact.to_html());
        self
    }
}

impl ToHtml for Card {
    fn append_html_to(&self, output: &mut Output) {
        let facts = self.facts.iter().filter(|fact| ui::length(fact) > 0);
        output.push(html! {
            div.tree-card.(self.tone.class()) {
                span.tree-icon { (self.icon) }
                div.grow {
                    div.tree-name {
                        @match &self.link {
                            Some(link) => a href=(link) { (self.name) },
                            None => span { (self.name) },
                        }
                        (self.tools)
                    }
                    div.tree-facts {
                        @if !self.kind.is_empty() { span { (self.kind) } " " }
                        @if !self.status.is_empty() { span.toned { (self.status) } " " }
                        @for fact in facts { span { (fact) } " " }
                    }
                    @if ui::length(&self.actions) > 0 {
                        div.tree-actions role="group" aria-label={ "Actions on " (self.name) } { (self.actions) }
                    }
                }
            }
        });
    }
}
