{{- define "pontoon.shards" -}}
{{- include "pontoon.validate" . -}}
{{- $config := .Values.config -}}
# The cluster. Nodes have the names of their pods, and are found by the names that the Service `pontoon-nodes` gives them.

{{ if .Values.kustomize -}}
# Raise this with every edit.
{{- else -}}
# Helm generates this file: change the release's values instead.
{{- end }}
version = {{ int64 $config.version | default (add .Release.Revision (int64 $config.versionOffset)) }}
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
