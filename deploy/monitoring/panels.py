"""Grafana's JSON model of panels and dashboards."""

import string
from collections.abc import Sequence
from typing import Any

Json = dict[str, Any]
# The text and the color of the values 0, 1 and so on.
Names = Sequence[tuple[str, str]]
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
GRID_WIDTH = 24


def panel(kind: str, title: str, description: str, size: tuple[int, int], queries: dict[str, str], **target: object) -> Json:
    """`queries` maps each legend to its query."""
    targets = [{"refId": letter, "expr": query, "legendFormat": legend, **target}
               for letter, (legend, query) in zip(string.ascii_uppercase, queries.items(), strict=False)]
    return {"type": kind, "title": title, "description": description, "gridPos": {"w": size[0], "h": size[1]},
            "datasource": DATASOURCE, "targets": targets}


def graph(title: str, description: str, unit: str, queries: dict[str, str]) -> Json:
    defaults = {"unit": unit, "min": 0, "custom": {"fillOpacity": 10, "showPoints": "never"}}
    return panel("timeseries", title, description, (12, 8), queries) | {
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {"legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
                    "tooltip": {"mode": "multi", "sort": "desc"}}}


def mappings(names: Names) -> list[Json]:
    options = {str(value): {"text": text, "color": color} for value, (text, color) in enumerate(names)}
    return [{"type": "value", "options": options}] if names else []


def stat(title: str, description: str, query: str, unit: str = "short", *, base: str = "green",
         steps: Sequence[tuple[float, str]] = (), names: Names = ()) -> Json:
    """A current value. Its color is `base`, or that of the highest step that it has reached."""
    thresholds = {"mode": "absolute", "steps": [{"value": value, "color": color} for value, color in [(None, base), *steps]]}
    idle = {"type": "special", "options": {"match": "null+nan", "result": {"text": "no data", "color": "text"}}}
    defaults = {"unit": unit, "color": {"mode": "thresholds"}, "thresholds": thresholds, "mappings": [*mappings(names), idle]}
    return panel("stat", title, description, (4, 3), {title: query}, instant=True, range=False) | {
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {"colorMode": "value", "graphMode": "none", "textMode": "value", "reduceOptions": {"calcs": ["last"]}}}


def column(query: str, unit: str = "none", *, names: Names = (), is_bar: bool = False) -> tuple[str, Json]:
    properties: Json = {"unit": unit}
    if names:
        properties |= {"mappings": mappings(names), "custom.cellOptions": {"type": "color-text"}}
    if is_bar:
        properties |= {"min": 0, "max": 1, "color": {"mode": "fixed", "fixedColor": "blue"},
                       "custom.cellOptions": {"type": "gauge", "mode": "basic"}}
    return query, properties


def table(title: str, description: str, label: str, columns: dict[str, tuple[str, Json]]) -> Json:
    """A table with one row for each value of `label`."""
    queries = {f"{name} {{{{{label}}}}}": f"max by ({label}) ({query})" for name, (query, _) in columns.items()}
    headings = {f"Value #{letter}": name for letter, name in zip(string.ascii_uppercase, columns, strict=False)}
    overrides = [{"matcher": {"id": "byName", "options": name},
                  "properties": [{"id": key, "value": value} for key, value in properties.items()]}
                 for name, (_, properties) in columns.items()]
    organize = {"excludeByName": {"Time": True}, "renameByName": {label: label.capitalize(), **headings}}
    defaults = {"noValue": "-", "color": {"mode": "fixed", "fixedColor": "text"}, "custom": {"minWidth": 70}}
    return panel("table", title, description, (12, 9), queries, instant=True, range=False, format="table") | {
        "fieldConfig": {"defaults": defaults, "overrides": overrides},
        "options": {"showHeader": True, "sortBy": [{"displayName": label.capitalize()}]},
        "transformations": [{"id": "merge", "options": {}}, {"id": "organize", "options": organize}]}


def variable(name: str, label: str, series: str, **fields: object) -> Json:
    return {"name": name, "label": label, "type": "query", "datasource": DATASOURCE, "refresh": 2, "sort": 1,
            "query": {"query": f"label_values({series}, {name})", "refId": name}, **fields}


def dashboard(name: str, title: str, panels: Sequence[Json]) -> Json:
    """Arranges the panels from left to right. The panels of a row must have one height, and fill its width."""
    placed, x, y = [], 0, 0
    for number, each in enumerate(panels, 1):
        size = each["gridPos"]
        placed.append({"id": number} | each | {"gridPos": size | {"x": x, "y": y}})
        x += size["w"]
        if x == GRID_WIDTH:
            x, y = 0, y + size["h"]
    variables = [
        {"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
        # The Helm chart replaces this default.
        variable("job", "Job", "caucus_build_info", multi=False, current={"text": "caucus", "value": "caucus"}),
        variable("instance", "Node", 'up{job="$job"}', multi=True, includeAll=True, allValue=".*",
                 current={"text": "All", "value": "$__all"})]
    link = {"type": "dashboards", "tags": ["caucus"], "title": "Caucus", "asDropdown": True, "includeVars": True,
            "keepTime": True, "icon": "external link", "tooltip": "", "targetBlank": False}
    return {"uid": f"caucus-{name}", "title": f"Caucus: {title}", "tags": ["caucus"], "schemaVersion": 42, "editable": True,
            "refresh": "10s", "time": {"from": "now-1h", "to": "now"}, "timezone": "browser", "links": [link],
            "templating": {"list": variables}, "panels": placed}
