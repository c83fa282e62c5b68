//! Generates `control-api.md` from the OpenAPI file that the control API serves.

use std::collections::BTreeMap;

use keyrum_reference::{check_generated, root};
use serde_json::Value;

use crate::markdown::{anchor, code, list_item, one_of, paragraph, sentence, table};

const PAGE: &str = "docs/reference/control-api.md";
const OPENAPI: &str = "crates/control/openapi.json";

/// Returns an object's members in the order of their names, whichever features serde_json was built with.
fn members(object: &Value) -> BTreeMap<&str, &Value> {
    let members = object.as_object().into_iter().flatten();
    members.map(|(name, value)| (&**name, value)).collect()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns JSON on one line. An object's members are sorted by name, except that `fault`, which names the kind of a
/// fault, comes first.
fn one_line_json(value: &Value) -> String {
    if !value.is_object() {
        return value.to_string().replace("\",\"", "\", \"");
    }
    let mut members = Vec::from_iter(members(value));
    members.sort_by_key(|(name, _)| *name != "fault");
    let member = |(name, value): &(&str, &Value)| format!("\"{name}\": {}", one_line_json(value));
    format!("{{{}}}", Vec::from_iter(members.iter().map(member)).join(", "))
}

/// Returns whether a named schema has a section. Other schemas are described where they are used.
fn has_section(schema: &Value) -> bool {
    schema["type"] == "object" || schema["oneOf"].is_array()
}

/// The parsed OpenAPI document.
struct OpenApi(Value);

impl OpenApi {
    /// Returns the schema that a `$ref` points to, or the schema itself if it is not a reference.
    fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        match schema["$ref"].as_str() {
            Some(target) => self.0.pointer(&target[1..]).expect("a reference resolves"),
            None => schema,
        }
    }

    /// Returns a link to the section of a referenced schema, if it has one.
    fn link(&self, schema: &Value) -> Option<String> {
        let (_, name) = schema["$ref"].as_str()?.rsplit_once('/')?;
        has_section(self.resolve(schema)).then(|| format!("[{name}](#{})", anchor(name)))
    }

    /// Returns a schema's type as the page shows it, such as a link, "array of string" or a list of allowed values.
    fn type_name(&self, schema: &Value) -> String {
        if let Some(link) = self.link(schema) {
            return link;
        }
        let schema = self.resolve(schema);
        let values = items(&schema["enum"]).map(|value| code(one_line_json(value)));
        let forms = items(&schema["oneOf"]).map(|form| self.type_name(form));
        let mut names: Vec<_> = values.chain(forms).collect();
        names.dedup();
        if names.is_empty() {
            names.push(match (text(&schema["type"]), &schema["additionalProperties"]) {
                ("array", _) => format!("array of {}", self.type_name(&schema["items"])),
                (_, value @ Value::Object(_)) => format!("map of {}", self.type_name(value)),
                (name, _) => name.to_owned(),
            });
        }
        if schema["nullable"] == true {
            names.push("null".to_owned());
        }
        one_of(&names)
    }

    /// Returns one row for each property of an object, required ones first, and for the properties nested in them.
    fn rows(&self, object: &Value, prefix: &str) -> Vec<Vec<String>> {
        let required_position = |name: &str| items(&object["required"]).position(|required| required == name);
        let mut properties = Vec::from_iter(members(&object["properties"]));
        properties.sort_by_key(|(name, _)| required_position(name).unwrap_or(usize::MAX));
        let mut rows = Vec::new();
        for (name, property) in properties {
            let (path, schema) = (format!("{prefix}{name}"), self.resolve(property));
            let description = text(&schema["description"]);
            assert!(!description.is_empty(), "{OPENAPI}: {path} needs a description");
            let presence = match (required_position(name), schema.get("default")) {
                (Some(_), _) => "required".to_owned(),
                (None, Some(default)) => format!("default {}", code(one_line_json(default))),
                (None, None) => "optional".to_owned(),
            };
            let description = description.to_owned() + &range(schema);
            rows.push(vec![code(&path), self.type_name(property), presence, description]);
            rows.extend(self.rows(property, &format!("{path}.")));
            rows.extend(self.rows(&property["additionalProperties"], &format!("{path}.*.")));
            // The fields of each `oneOf` form get "alternative" as their presence.
            for form in items(&property["oneOf"]) {
                let alternatives = self.rows(form, &format!("{path}.")).into_iter();
                rows.extend(alternatives.map(|mut row| {
                    "alternative".clone_into(&mut row[2]);
                    row
                }));
            }
        }
        rows
    }

    fn fields(&self, object: &Value) -> String {
        let item = |row: &Vec<String>| list_item(&format!("{} ({}, {}): {}", row[0], row[1], row[2], row[3]));
        self.rows(object, "").iter().map(item).collect::<String>() + "\n"
    }

    /// Describes the body of a request or response.
    fn body(&self, subject: &str, message: &Value) -> String {
        let schema = &message["content"]["application/json"]["schema"];
        match self.link(schema) {
            Some(link) => format!("The {subject} body has the schema {link}.\n\n"),
            None if schema["properties"].is_object() => {
                format!("The {subject} body has these fields:\n\n") + &self.fields(schema)
            }
            None if schema.is_object() => format!("The {subject} body is a JSON object.\n\n"),
            None => String::new(),
        }
    }

    /// Returns a section for each operation.
    fn operations(&self) -> String {
        let mut sections = String::new();
        for (path, methods) in members(&self.0["paths"]) {
            for (method, operation) in members(methods) {
                let heading = format!("{} {path}", method.to_uppercase());
                let summary = sentence(text(&operation["summary"]));
                assert!(!summary.is_empty(), "{OPENAPI}: {heading} needs a summary");
                sections += &format!("### {heading}\n\n");
                sections += &paragraph(&format!("{summary} {}", text(&operation["description"])));
                for parameter in items(&operation["parameters"]) {
                    let [name, description] = ["name", "description"].map(|key| text(&parameter[key]));
                    sections += &paragraph(&format!("Parameter `{name}`: {description}"));
                }
                sections += &self.body("request", &operation["requestBody"]);
                sections += &self.body("response", &operation["responses"]["200"]);
            }
        }
        sections
    }

    fn errors(&self) -> String {
        let error = &self.0["components"]["responses"]["Error"];
        format!("{}\n\n", text(&error["description"])) + &self.body("error response", error)
    }

    fn schemas(&self) -> String {
        let mut sections = String::new();
        for (name, schema) in members(&self.0["components"]["schemas"]) {
            if !has_section(schema) {
                continue;
            }
            let description = text(&schema["description"]);
            assert!(!description.is_empty(), "{OPENAPI}: {name} needs a description");
            sections += &format!("### {name}\n\n{}", paragraph(description));
            // A `oneOf` schema is a fault, whose member `fault` selects the form.
            let form_row = |form: &Value| {
                let kinds = self.type_name(&self.resolve(form)["properties"]["fault"]);
                vec![kinds, self.type_name(form)]
            };
            sections += &match Vec::from_iter(items(&schema["oneOf"]).map(form_row)) {
                forms if forms.is_empty() => self.fields(schema),
                forms => table(&["Value of `fault`", "Schema"], &forms),
            };
            if let Some(example) = schema.get("example") {
                sections += &format!("Example:\n\n```json\n{}\n```\n\n", one_line_json(example));
            }
        }
        sections
    }
}

/// Returns a sentence about the limits of a number, with a leading space, or nothing if it has none.
fn range(schema: &Value) -> String {
    let exclusive = schema["exclusiveMinimum"] == true;
    match (schema.get("minimum"), schema.get("maximum")) {
        (Some(min), Some(max)) if exclusive => format!(" Range: above {min}, up to {max}."),
        (Some(min), Some(max)) => format!(" Range: {min} to {max}."),
        (Some(min), None) if exclusive => format!(" Range: above {min}."),
        (Some(min), None) => format!(" Minimum: {min}."),
        (None, Some(max)) => format!(" Maximum: {max}."),
        (None, None) => String::new(),
    }
}

/// Catches an operation or field that is undocumented, or that the page describes differently from the OpenAPI file.
#[test]
fn the_page_is_current() {
    let file = std::fs::read_to_string(root().join(OPENAPI)).unwrap();
    let api = OpenApi(serde_json::from_str(&file).unwrap());
    check_generated(PAGE, "operations", &api.operations());
    check_generated(PAGE, "errors", &api.errors());
    check_generated(PAGE, "schemas", &api.schemas());
}
