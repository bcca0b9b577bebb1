//! Converts a structural schema to the form of the built-in types, which decoding, patches and apply use.

use super::{Node, Type};
use crate::schema::{
    Field, FieldType, Fields, Layout, ListKind, Scalar, Schema, TypeDef, TypeId, builtin,
};

const METADATA: &str = "meta.v1.ObjectMeta";

/// Builds a schema whose root resource has the type `name`.
pub fn schema_of(name: &str, root: &Node) -> Schema {
    let mut builder = Builder::default();
    // Reserve the root first, so that no other type takes its name.
    let id = builder.reserve(name);
    let def = builder.structure(name, root, true);
    builder.schema.types[id.0 as usize] = def;
    builder.schema
}

#[derive(Default)]
struct Builder {
    schema: Schema,
}

impl Builder {
    fn reserve(&mut self, name: &str) -> TypeId {
        let id = TypeId(self.schema.types.len() as u32);
        self.schema.types.push(type_def(name, Vec::new()));
        self.schema.names.insert(name.into(), id);
        id
    }

    fn structure(&mut self, name: &str, node: &Node, whole: bool) -> TypeDef {
        let mut fields: Vec<Field> = node
            .properties
            .iter()
            .filter(|(key, _)| !(whole && matches!(&***key, "apiVersion" | "kind" | "metadata")))
            .map(|(key, inner)| {
                let required = node.checks.required.iter().any(|r| **r == **key);
                let ty = self.field_type(&format!("{name}.{key}"), inner);
                field(key, ty, required, inner)
            })
            .collect();
        if whole {
            let metadata = FieldType::Struct(self.borrow(METADATA));
            let text = || FieldType::Scalar(Scalar::String);
            let none = Node::default();
            fields.push(field("apiVersion", text(), false, &none));
            fields.push(field("kind", text(), false, &none));
            fields.push(field("metadata", metadata, false, &none));
        }
        TypeDef {
            atomic: node.atomic,
            custom: true,
            preserve: node.preserve,
            ..type_def(name, fields)
        }
    }

    fn field_type(&mut self, name: &str, node: &Node) -> FieldType {
        if node.int_or_string {
            return FieldType::Any;
        }
        if node.ty == Type::Array || node.items.is_some() {
            let item = match &node.items {
                Some(item) => self.field_type(name, item),
                None => FieldType::Any,
            };
            return FieldType::List { item: Box::new(item), kind: kind_of(node) };
        }
        if let Some(inner) = &node.additional {
            let value = Box::new(self.field_type(name, inner));
            return FieldType::Map { value, atomic: node.atomic };
        }
        match node.ty {
            Type::Object | Type::Any if !is_open(node) => {
                let id = self.reserve(name);
                let def = self.structure(name, node, node.embedded);
                self.schema.types[id.0 as usize] = def;
                FieldType::Struct(id)
            }
            // Scalars and free-form values. Validation checks the type of a scalar later.
            _ => FieldType::Any,
        }
    }

    /// Copies a built-in type and all types that it refers to.
    fn borrow(&mut self, name: &str) -> TypeId {
        if let Some(id) = self.schema.id(name) {
            return id;
        }
        let id = self.reserve(name);
        let Some(def) = builtin().type_def(name) else { return id };
        let mut def = def.clone();
        for field in &mut def.fields.0 {
            self.borrow_type(&mut field.ty);
        }
        self.schema.types[id.0 as usize] = def;
        id
    }

    fn borrow_type(&mut self, ty: &mut FieldType) {
        match ty {
            FieldType::Struct(id) => {
                let name = builtin().get(*id).name.clone();
                *id = self.borrow(&name);
            }
            FieldType::List { item, .. } => self.borrow_type(item),
            FieldType::Map { value, .. } => self.borrow_type(value),
            FieldType::Scalar(_) | FieldType::Any | FieldType::Either(_) => {}
        }
    }
}

/// Whether the node accepts any content and declares nothing about it.
fn is_open(node: &Node) -> bool {
    node.preserve && node.properties.is_empty() && !node.embedded && !node.atomic
}

fn kind_of(node: &Node) -> ListKind {
    match node.list.kind() {
        ListKind::Map(keys) if keys.is_empty() => ListKind::Atomic,
        kind => kind,
    }
}

fn type_def(name: &str, fields: Vec<Field>) -> TypeDef {
    TypeDef {
        name: name.into(),
        fields: Fields::new(fields),
        atomic: false,
        has_protobuf: false,
        custom: false,
        preserve: false,
        layouts: vec![Layout::default()],
    }
}

fn field(name: &str, ty: FieldType, required: bool, node: &Node) -> Field {
    Field {
        name: name.into(),
        ty,
        required,
        keep_zero: true,
        pointer: true,
        patch_merge: false,
        patch_retain_keys: false,
        patch_replace: false,
        granular: None,
        patch_merge_key: None,
        default: node.default.clone(),
        milli: false,
        number: 0,
        go_name: None,
    }
}
