{{/*
The release's revision plus the offset, or more if a manual edit has raised the installed file's version. Every revision since that
file counts, because the hook of a failed upgrade may have submitted its own.
*/}}
{{- define "pontoon.nextVersion" -}}
{{- $file := lookup "v1" "Secret" .Release.Namespace "pontoon" | dig "data" "shards.toml" "" | b64dec }}
{{- $installed := regexFind `(?m)^\s*version\s*=\s*[0-9_]+` $file | replace "_" "" | regexFind "[0-9]+" | int64 }}
{{- $revisions := 1 }}
{{- with lookup "v1" "Secret" .Release.Namespace "pontoon-release" | dig "data" "revision" "" }}
{{- $revisions = sub $.Release.Revision (b64dec .) | max 1 }}
{{- end }}
{{- max (add .Release.Revision (int64 .Values.config.versionOffset)) (add $installed $revisions) }}
{{- end }}

{{- define "pontoon.shards" -}}
{{- include "pontoon.validate" . -}}
{{- $config := .Values.config -}}
# The cluster. Nodes have the names of their pods, and are found by the names that the Service `pontoon-nodes` gives them.

{{ if .Values.kustomize -}}
# Raise this with every edit.
{{- else -}}
{{- /*
Pontoon looks for `# Helm generates this file` at the start of a line, so keep it exactly so. Without it, a process refuses an
edit of its file that undoes a change accepted from another copy, such as the hook's.
*/ -}}
# Helm generates this file: change the release's values instead.
{{- end }}
version = {{ int64 $config.version | default (include "pontoon.nextVersion" .) }}
{{- with $config.extra }}

{{ trim . }}
{{- end }}

# Nodes, proxies and commands authenticate with shards.secret, which `pontoon secret` creates.
[access]
links = "secret"
{{- if ne $config.clients "any" }}
clients = {{ quote $config.clients }}
{{- end }}

# The cluster places the replicas, and moves them when a node is added, removed or lost.
[placement]
shards = {{ int .Values.placement.shards }}
replicas = {{ int .Values.placement.replicas }}
repair_after = {{ quote .Values.placement.repairAfter }}
{{- range $number := until (int .Values.nodes.count) }}

[[node]]
name = "pontoon-{{ $number }}"
addr = "pontoon-{{ $number }}.pontoon-nodes:7001"
{{- with $.Values.nodes.zones }}
zone = {{ index . $number | quote }}
{{- end }}
{{- end }}
{{- range $name, $user := .Values.users }}
{{ if $.Values.kustomize }}
# Clients must log in. `pontoon user add NAME --offline` creates a user.
{{- end }}
[[user]]
name = {{ quote $name }}
rules = {{ quote $user.rules }}
{{- with $user.connections }}
connections = {{ int64 . }}
{{- end }}
{{- with $user.requestsPerSecond }}
requests_per_second = {{ int64 . }}
{{- end }}
{{- end }}
{{ end }}
