{{/* The labels of a component's pods. Selectors are immutable, so these must not change. */}}
{{- define "pontoon.labels" -}}
{app.kubernetes.io/name: pontoon, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{/*
The labels of an object itself. Pods do not get them, so that a new chart version alone restarts none.
Takes the root and the component's name.
*/}}
{{- define "pontoon.objectLabels" -}}
{{- $root := first . -}}
app.kubernetes.io/name: pontoon
app.kubernetes.io/component: {{ last . }}
app.kubernetes.io/instance: {{ quote $root.Release.Name }}
{{- if not $root.Values.kustomize }}
app.kubernetes.io/version: {{ include "pontoon.labelValue" $root.Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ include "pontoon.labelValue" (printf "%s-%s" $root.Chart.Name $root.Chart.Version) }}
{{- end }}
{{- end }}

{{- define "pontoon.labelValue" -}}
{{ . | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
{{- end }}

{{- define "pontoon.image" -}}
{{- $image := .Values.image -}}
{{- $tag := $image.tag | default .Chart.AppVersion -}}
{{ $image.repository }}
{{- if not .Values.kustomize }}:{{ kindIs "string" $tag | ternary $tag (toJson $tag) }}{{ end }}
{{- with $image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* A container's image and pull policy. */}}
{{- define "pontoon.containerImage" -}}
image: {{ include "pontoon.image" . }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{/* OpenShift assigns the IDs itself, and rejects the image's. IDs that the values have changed are kept. */}}
{{- define "pontoon.podSecurityContext" -}}
{{- $isAssigned := .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- if kindIs "bool" .Values.assignedIds }}
{{- $isAssigned = .Values.assignedIds }}
{{- end }}
{{- $context := dict }}
{{- range $key, $value := .Values.podSecurityContext }}
{{- $isImageId := and (has $key (list "runAsUser" "runAsGroup" "fsGroup")) (eq (int64 $value) 10001) }}
{{- if not (or (kindIs "invalid" $value) (and $isAssigned $isImageId)) }}
{{- $_ := set $context $key $value }}
{{- end }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{/* Takes the component's name and values. */}}
{{- define "pontoon.podMetadata" -}}
{{- $labels := include "pontoon.labels" (first .) -}}
labels: {{ with (last .).podLabels }}{{ merge (fromYaml $labels) . | toJson }}{{ else }}{{ $labels }}{{ end }}
{{- with (last .).podAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The start of every pod's spec, up to its common volumes. Takes the root, the component's values, and the Secret with shards.toml. */}}
{{- define "pontoon.pod" -}}
{{- $values := (first .).Values -}}
{{- $component := index . 1 -}}
automountServiceAccountToken: false
# Service links would add variables that begin with PONTOON_, which are read as flags.
enableServiceLinks: false
{{- with $values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "string" . }}{{ quote . }}{{ else }}{{ quote .name }}{{ end }}
  {{- end }}
{{- end }}
{{- with $component.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with $component.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with $component.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $component.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
securityContext: {{- include "pontoon.podSecurityContext" (first .) | nindent 2 }}
volumes:
  - name: files
    {{- if $values.kustomize }}
    secret: {secretName: {{ last . }}, defaultMode: 0440}
    {{- else }}
    projected:
      defaultMode: 0440
      sources:
        - secret: {name: {{ last . }}}
        - secret: {name: {{ quote $values.clusterSecret }}}
    {{- end }}
  # Temporary data of `recover`, `restore` and `backup --check`. With `disk`, they need up to twice the size of the data.
  - name: work
    emptyDir: {}
{{- end }}

{{/*
A variable that the component's `env` overrides. A name must not appear twice: server-side apply refuses that.
Takes the component's values, the name, and either a string or a dict with a `fieldPath`.
*/}}
{{- define "pontoon.defaultVariable" -}}
{{- $name := index . 1 -}}
{{- $value := last . -}}
{{- if not (hasKey ((first .).env | default dict) $name) -}}
{{- if kindIs "map" $value -}}
- name: {{ $name }}
  valueFrom: {fieldRef: {fieldPath: {{ quote $value.fieldPath }}}}
{{- else -}}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
{{- end }}

{{/*
Continues `args` with a listen address. A flag takes precedence over its variable, so it is left out if `env` has that.
[::] accepts IPv4 too, and falls back to 0.0.0.0 on a kernel without IPv6.
Takes the component's values, the flag's name, and the port.
*/}}
{{- define "pontoon.listenFlag" -}}
{{- $env := (first .).env | default dict -}}
{{- $flag := index . 1 -}}
{{- $port := int (last .) -}}
{{- $name := printf "PONTOON_%s" ($flag | upper | replace "-" "_") -}}
{{- if not (hasKey $env $name) -}}
, --{{ $flag }}, "[::]:{{ $port }}"
{{- else if not (get $env $name | toString | hasSuffix (printf ":%d" $port)) -}}
{{- fail (printf "env.%s is '%v', but must end in :%d, the port that Services and probes use" $name (get $env $name) $port) -}}
{{- end }}
{{- end }}

{{/* The start of every container's variables. Add others with pontoon.defaultVariable. Takes the component's values. */}}
{{- define "pontoon.env" -}}
{{- include "pontoon.defaultVariable" (list . "PONTOON_CONFIG" "/etc/pontoon/shards.toml") }}
{{- range $name, $value := .env }}
- {name: {{ $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}}
{{- end }}
{{- end }}

{{/*
Points a pod to the entry of backup.keySecret, which may not exist. PONTOON_BACKUP_KEY_FILE takes precedence over this variable.
Takes the component's values.
*/}}
{{- define "pontoon.backupKeyVariable" -}}
{{- include "pontoon.defaultVariable" (list . "PONTOON_BACKUP_OPTIONAL_KEY_FILE" "/etc/pontoon-backup/backup.key") }}
{{- end }}

{{/* The end of every container, up to its common mounts. Takes the root and the component's key in the values. */}}
{{- define "pontoon.container" -}}
resources: {{- include "pontoon.resources" . | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: files, mountPath: /etc/pontoon, readOnly: true}
  - {name: work, mountPath: /var/tmp}
{{- end }}

{{/* A Job is immutable, so its name changes with its pod template. Takes the root and that template. */}}
{{- define "pontoon.jobSuffix" -}}
{{ if not (first .).Values.kustomize }}-{{ last . | sha256sum | trunc 8 }}{{ end }}
{{- end }}

{{/* The name of a Deployment of proxies. Takes its zone, which may be empty. */}}
{{- define "pontoon.proxyName" -}}
pontoon-proxy{{ with . }}-{{ regexReplaceAll "[_.]" (lower .) "-" }}{{ end }}
{{- end }}

{{/* The Secret with the dashboard's access key. */}}
{{- define "pontoon.dashboardSecret" -}}
{{ .Values.dashboard.keySecret | default "pontoon-dashboard" }}
{{- end }}

{{/* The rules that values.schema.json cannot express. */}}
{{- define "pontoon.validate" -}}
{{- $count := int .Values.nodes.count }}
{{- $replicas := int .Values.placement.replicas }}
{{- if lt $count $replicas }}
{{- fail (printf "nodes.count is %d, but placement.replicas needs at least %d nodes" $count $replicas) }}
{{- end }}
{{- if and .Values.nodes.zones (lt (len .Values.nodes.zones) $count) }}
{{- fail (printf "nodes.zones must be empty, or list a zone for each of the %d nodes" $count) }}
{{- end }}
{{- $deployments := list }}
{{- range .Values.proxies.zones }}
{{- $name := include "pontoon.proxyName" . }}
{{- if has $name $deployments }}
{{- fail (printf "proxies.zones has two entries for the Deployment %s: list each zone once" $name) }}
{{- end }}
{{- $deployments = append $deployments $name }}
{{- end }}
{{- if and .Values.proxies.zones (hasKey (.Values.proxies.nodeSelector | default dict) "topology.kubernetes.io/zone") }}
{{- fail "proxies.zones selects the zones, so remove topology.kubernetes.io/zone from proxies.nodeSelector" }}
{{- end }}
{{- range $name := list "PONTOON_NAME" "PONTOON_DATA" }}
{{- if hasKey ($.Values.nodes.env | default dict) $name }}
{{- fail (printf "remove nodes.env.%s: each node must keep its pod's name and the data directory on its volume" $name) }}
{{- end }}
{{- end }}
{{- if and (ne .Values.config.clients "any") (not .Values.proxies.tlsSecret) }}
{{- fail "config.clients requires TLS, so set proxies.tlsSecret" }}
{{- end }}
{{- if and .Values.restore.enabled .Values.backup.enabled }}
{{- fail "restore.enabled excludes backup.enabled: finish the restore, then back up to a new destination" }}
{{- end }}
{{- if and .Values.restore.manual (not .Values.restore.enabled) }}
{{- fail "restore.manual needs restore.enabled, or the chart would create an empty cluster" }}
{{- end }}
{{- if and .Values.restore.abandon .Values.restore.enabled }}
{{- fail "restore.abandon excludes restore.enabled: unset one of them" }}
{{- end }}
{{- if not (has (int .Values.nodes.skipDrainTo) (list 0 $count)) }}
{{- fail (printf "nodes.skipDrainTo is %d, but nodes.count is %d: set nodes.skipDrainTo back to 0" (int .Values.nodes.skipDrainTo) $count) }}
{{- end }}
{{- $ports := list 6379 9379 }}
{{- range $name := list "sentinel" "replicaPort" }}
{{- $listener := get $.Values.proxies $name | default dict }}
{{- if $listener.enabled }}
{{- if has (int $listener.port) $ports }}
{{- fail (printf "proxies.%s.port is %d, which the proxies already use" $name (int $listener.port)) }}
{{- end }}
{{- $ports = append $ports (int $listener.port) }}
{{- end }}
{{- end }}
{{- if eq .Values.clusterSecret "pontoon" }}
{{- fail "the chart uses the Secret `pontoon` for shards.toml: choose another name for clusterSecret" }}
{{- end }}
{{- end }}
