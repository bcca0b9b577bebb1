//! The columns of a list, and what their cells mean. A table states little more than the names.

use super::row::Row;
use crate::usage::Cells;
use crate::watch;
use rkube_cli::discovery::ApiResource;

/// A row with its namespace and name.
pub type Entry<'a> = (&'a (String, String), &'a Row);

#[derive(Clone, Copy, Debug)]
pub struct Column<'a> {
    pub name: &'a str,
    pub description: &'a str,
    pub content: Content,
    pub is_wide: bool,
    /// The position of the cell in a row.
    index: usize,
    /// For a column of usage, whose cells are not in the rows.
    usage: Option<&'a Cells>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Content {
    Name,
    Namespace,
    /// The object's creation time.
    Age,
    /// Another age or a timestamp.
    Time,
    Duration,
    Restarts,
    /// A count such as `2/3`, or the status of a condition that should be true.
    Ready,
    Status,
    /// The name of a node.
    Node,
    /// The `TYPE/NAME` of an object in the row's namespace.
    Reference,
    /// CPU or memory.
    Usage,
    /// Sentences.
    Message,
    Other,
}

impl<'a> Column<'a> {
    fn of_metadata(name: &'a str, content: Content) -> Self {
        Column { name, description: "", content, is_wide: false, index: usize::MAX, usage: None }
    }

    pub fn of_usage(cells: &'a Cells) -> [Self; 2] {
        let column = |(name, index)| Column {
            index,
            usage: Some(cells),
            ..Self::of_metadata(name, Content::Usage)
        };
        [("CPU", 0), ("Memory", 1)].map(column)
    }

    pub fn text<'e>(&self, (key @ (namespace, name), row): Entry<'e>) -> &'e str
    where
        'a: 'e,
    {
        match self.content {
            Content::Name => name,
            Content::Namespace => namespace,
            Content::Usage => {
                self.usage.and_then(|all| all.get(key)).map_or("", |cells| &cells[self.index])
            }
            _ => row.cell(self.index),
        }
    }
}

/// All columns, in the order in which they are shown.
pub fn columns<'a>(
    resource: &ApiResource,
    definitions: &'a [watch::Column],
    with_namespace: bool,
) -> Vec<Column<'a>> {
    let mut columns = Vec::from_iter(definitions.iter().enumerate().map(|(index, definition)| {
        let watch::Column { name, description, priority, .. } = definition;
        let content = content(resource, definition);
        Column { name, description, content, is_wide: *priority > 0, index, usage: None }
    }));
    // A custom resource may have a second column of that name.
    let mut names = columns.iter_mut().filter(|column| column.content == Content::Name);
    let has_name = names.next().is_some();
    names.for_each(|column| column.content = Content::Other);
    if !has_name {
        columns.insert(0, Column::of_metadata("Name", Content::Name));
    }
    if definitions.is_empty() {
        columns.push(Column::of_metadata("Age", Content::Age));
    }
    if with_namespace {
        columns.insert(1, Column::of_metadata("Namespace", Content::Namespace));
    }
    columns
}

fn content(resource: &ApiResource, column: &watch::Column) -> Content {
    let is_event = resource.kind == "Event" && matches!(&*resource.group, "" | "events.k8s.io");
    match column.name.to_lowercase().as_str() {
        "name" => Content::Name,
        "age" => Content::Age,
        _ if column.data_type == "date" => Content::Time,
        "last seen" | "first seen" | "last schedule" => Content::Time,
        "duration" | "requestedduration" => Content::Duration,
        "restarts" => Content::Restarts,
        "ready" | "available" | "accepted" | "programmed" | "synced" => Content::Ready,
        "status" | "phase" | "state" | "health" | "condition" => Content::Status,
        "type" if is_event => Content::Status,
        "object" if is_event => Content::Reference,
        "node" | "nominated node" if resource.group.is_empty() => Content::Node,
        "message" => Content::Message,
        _ => Content::Other,
    }
}
