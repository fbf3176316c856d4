{{/* What a request of `auto` means. The values cannot hold these: a template could not tell them from a user's. */}}
{{- define "pontoon.autoRequests" -}}
{{- if .Values.nodes.shareMachines -}}
nodes: {cpu: 100m, memory: 192Mi}
proxies: {cpu: 50m, memory: 128Mi}
backup: {cpu: 50m, memory: 128Mi}
restore: {cpu: 100m, memory: 256Mi}
dashboard: {cpu: 25m, memory: 64Mi}
jobs: {cpu: 25m, memory: 64Mi}
{{- else -}}
nodes: {cpu: 500m, memory: 2Gi}
proxies: {cpu: 250m, memory: 256Mi}
backup: {cpu: 100m, memory: 256Mi}
restore: {cpu: 500m, memory: 2Gi}
dashboard: {cpu: 50m, memory: 128Mi}
jobs: {cpu: 50m, memory: 64Mi}
{{- end }}
{{- end }}

{{/* Converts a Kubernetes quantity, like 250m or 1.5Gi, to a number. */}}
{{- define "pontoon.quantity" -}}
{{- $decimal := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 }}
{{- $suffix := regexFind "[A-Za-z]+$" (toString .) }}
{{- mulf (toString . | trimSuffix $suffix) (get (merge $decimal $binary) $suffix | default 1) }}
{{- end }}

{{/* A container's resources. Takes the root and the component's key in the values. */}}
{{- define "pontoon.resources" -}}
{{- $resources := (get (first .).Values (last .)).resources | default dict | deepCopy }}
{{- range $name, $request := get (include "pontoon.autoRequests" (first .) | fromYaml) (last .) }}
{{- if eq (get ($resources.requests | default dict) $name | toString) "auto" }}
{{- /* Kubernetes refuses a request above its limit. */}}
{{- $limit := get ($resources.limits | default dict) $name | default $request }}
{{- $fits := le (include "pontoon.quantity" $request | float64) (include "pontoon.quantity" $limit | float64) }}
{{- $_ := set $resources.requests $name ($fits | ternary $request $limit) }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{/* The nodes' --max-memory, or nothing if they derive it from their pod's limit. */}}
{{- define "pontoon.maxMemory" -}}
{{- $nodes := .Values.nodes }}
{{- if (($nodes.resources).limits).memory }}
{{- $nodes.maxMemory }}
{{- else }}
{{- $nodes.maxMemory | default "1gb" }}
{{- end }}
{{- end }}
