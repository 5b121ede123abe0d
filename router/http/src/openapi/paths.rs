//! Matches request paths against the path templates of the operations under `/v1/`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use http::Method;

/// A path template and its methods.
pub(crate) struct DescribedPath {
    /// The segments after the first one, which selects the route.
    segments: Vec<&'static str>,
    allow: String,
}

impl DescribedPath {
    /// Returns the methods as the value of an `Allow` header.
    pub(crate) fn allow(&self) -> &str {
        &self.allow
    }

    /// Whether an operation with this method is described.
    pub(crate) fn accepts(&self, method: &Method) -> bool {
        self.allow.split(", ").any(|name| name == method.as_str())
    }

    fn parameter_count(&self) -> usize {
        let is_parameter = |segment: &&&str| segment.starts_with('{');
        self.segments.iter().filter(is_parameter).count()
    }

    fn matches<'a>(&self, mut given: impl Iterator<Item = &'a str>) -> bool {
        for segment in &self.segments {
            match given.next() {
                // `{path}` matches any number of segments, literal or percent-encoded.
                Some(_) if *segment == "{path}" => return true,
                Some(found) if segment.starts_with('{') || found == *segment => {}
                Some(_) | None => return false,
            }
        }
        given.next().is_none()
    }
}

/// Whether a path under `/v1/` is in the document. A trailing `/` is ignored.
pub(crate) fn is_described(path: &str) -> bool {
    endpoint(path.strip_suffix('/').unwrap_or(path)).is_some()
}

/// Returns the template that matches a path under `/v1/`. A literal segment takes precedence over a parameter.
pub(crate) fn endpoint(path: &str) -> Option<&'static DescribedPath> {
    static TEMPLATES: OnceLock<BTreeMap<&str, Vec<DescribedPath>>> = OnceLock::new();
    let mut segments = path.split('/').skip(2);
    let candidates = TEMPLATES.get_or_init(templates).get(segments.next()?)?;
    candidates.iter().find(|it| it.matches(segments.clone()))
}

/// Groups the templates by their first segment after `/v1/`. Templates with fewer parameters come first.
fn templates() -> BTreeMap<&'static str, Vec<DescribedPath>> {
    let mut methods: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for operation in super::operations().into_iter().flat_map(|(_, all)| all) {
        methods
            .entry(operation.path)
            .or_default()
            .push(operation.method);
    }
    let mut templates: BTreeMap<&str, Vec<DescribedPath>> = BTreeMap::new();
    for (path, methods) in methods {
        let mut segments = path.split('/').skip(2);
        if let Some(first) = segments.next() {
            templates.entry(first).or_default().push(DescribedPath {
                segments: segments.collect(),
                allow: methods.join(", ").to_uppercase(),
            });
        }
    }
    for candidates in templates.values_mut() {
        candidates.sort_by_key(DescribedPath::parameter_count);
    }
    templates
}
