// The type of a dashboard file: Grafana's schema of dashboards, with the schema of each panel's plugin.
import type { GraphFieldConfig, TableCellOptions, TableFieldOptions } from "@grafana/schema";
import type { Options as Stat } from "@grafana/schema/dist/esm/raw/composable/stat/panelcfg/x/StatPanelCfg_types.gen";
import type { Options as Table } from "@grafana/schema/dist/esm/raw/composable/table/panelcfg/x/TablePanelCfg_types.gen";
import type { Options as Graph } from "@grafana/schema/dist/esm/raw/composable/timeseries/panelcfg/x/TimeSeriesPanelCfg_types.gen";
import type { Dashboard, FieldConfig, MatcherConfig, Panel } from "@grafana/schema/dist/esm/raw/dashboard/x/Dashboard_types.gen";

// JSON holds the values of enums.
type Json<T> = T extends string ? `${T}` : T extends object ? { [Key in keyof T]: Json<T[Key]> } : T;

type Properties = Required<FieldConfig> & { "custom.cellOptions": TableCellOptions };
type Property = { [Id in keyof Properties]: { id: Id; value: Properties[Id] } }[keyof Properties];

// A plugin has defaults for its options.
type PanelOf<Type, Options, Custom> = Omit<Panel, "type" | "options" | "fieldConfig"> & {
  type: Type;
  options: Partial<Options>;
  fieldConfig: {
    defaults: Omit<FieldConfig, "custom"> & { custom?: Partial<Custom> };
    overrides: { matcher: MatcherConfig; properties: Property[] }[];
  };
};

type KnownPanel =
  | PanelOf<"stat", Stat, never>
  | PanelOf<"table", Table, TableFieldOptions>
  | PanelOf<"timeseries", Graph, GraphFieldConfig>;

export type Checked = Json<Omit<Dashboard, "panels"> & { panels: KnownPanel[] }>;
