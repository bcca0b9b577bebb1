//! One object in the tree.

use crate::icons::Icon;
use crate::ui::Tone;
use maud::{Markup, Render, html};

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
    pub facts: Vec<Markup>,
    /// Stands to the right of the name.
    pub tools: Markup,
    /// Buttons below the facts.
    pub actions: Markup,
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
            tools: Markup::default(),
            actions: Markup::default(),
        }
    }

    pub fn kind(self, kind: &str) -> Self {
        Card { kind: kind.into(), ..self }
    }

    pub fn status(self, tone: Tone, status: impl Into<String>) -> Self {
        Card { tone, status: status.into(), ..self }
    }

    pub fn fact(mut self, fact: impl Render) -> Self {
        self.facts.push(fact.render());
        self
    }
}

impl Render for Card {
    fn render(&self) -> Markup {
        let facts = self.facts.iter().filter(|fact| !fact.0.is_empty());
        html! {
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
                    @if !self.actions.0.is_empty() {
                        div.tree-actions role="group" aria-label={ "Actions on " (self.name) } { (self.actions) }
                    }
                }
            }
        }
    }
}
