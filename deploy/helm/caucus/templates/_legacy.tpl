{{/*
Not empty if the image may predate `caucus hook`. Only the version of a release from 0.4.0 to this chart's rules that out, also
before a suffix or a digest. Any other tag may follow the operator's own scheme.
*/}}
{{- define "caucus.mayBeLegacy" -}}
{{- $tag := .Values.image.tag -}}
{{- $version := regexFind `^[^-_@]*` $tag -}}
{{- $isVersion := regexMatch `^v?(0|[1-9]\d{0,3})(\.(0|[1-9]\d{0,3})){2}$` $version -}}
{{- $isRelease := and $isVersion (semverCompare (print ">=0.4.0, <=" .Chart.AppVersion) $version) -}}
{{- if and .Values.image.legacyFallback $tag (not $isRelease) }}true{{ end -}}
{{- end -}}

{{/*
A script that passes its arguments to `caucus`, or runs legacy/NAME.sh if `caucus hook` is a usage error. The script is inline,
because a Job can run before any ConfigMap of the release exists. The argument is (list ROOT NAME VARIABLES).
*/}}
{{- define "caucus.fallbackScript" -}}
{{- $files := (first .).Files -}}
caucus hook --help >/dev/null 2>&1
[ $? = 2 ] || exec caucus "$@"
{{- range $name, $value := last . }}
{{ $name }}={{ squote $value }}
{{- end }}
{{ if ne (index . 1) "server" }}{{ $files.Get "legacy/client.sh" }}{{ end }}
{{ $files.Get (printf "legacy/%s.sh" (index . 1)) }}
{{- end -}}

{{/* That script as the command of a container, in which Kubernetes reads `$$` as `$`. */}}
{{- define "caucus.fallbackCommand" -}}
{{- list "bash" "-c" (include "caucus.fallbackScript" . | replace "$" "$$") "caucus" | toRawJson -}}
{{- end -}}
