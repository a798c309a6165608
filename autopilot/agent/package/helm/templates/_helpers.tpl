{{/* The name of the StatefulSet and the client Service. Pod names, which are the server ids, start with it. */}}
{{- define "autopilot.name" -}}
{{- $name := .Values.nameOverride | default "autopilot" }}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains $name .Release.Name }}{{ .Release.Name }}
{{- else }}{{ .Release.Name }}-{{ $name }}{{ end }}
{{- end }}

{{/* Distinguishes this release from every other one in the Kubernetes cluster, in at most 64 bytes. */}}
{{- define "autopilot.clusterName" -}}
{{- $full := printf "%s/%s" .Release.Namespace .Release.Name }}
{{- if le (len $full) 64 }}{{ $full }}{{ else }}{{ trunc 47 $full }}-{{ sha256sum $full | trunc 16 }}{{ end }}
{{- end }}

{{- define "autopilot.selector" -}}
app.kubernetes.io/name: autopilot
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "autopilot.labels" -}}
{{ include "autopilot.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The values of clusterKey, as JSON. A release from an earlier chart has none. */}}
{{- define "autopilot.clusterKey" -}}
{{- merge (dict) (.Values.clusterKey | default dict) (dict "secretName" "" "plain" "refuse") | toJson }}
{{- end }}

{{/* Says how other pods could use the servers without credentials. Empty for a secured release. */}}
{{- define "autopilot.exposure" -}}
{{- $key := include "autopilot.clusterKey" . | fromJson }}
{{- $open := list }}
{{- if not $key.secretName }}
  {{- if not .Values.tls.secretName }}{{ $open = append $open "Raft and HTTP are unencrypted" }}{{ end }}
  {{- if not .Values.gossip.secretName }}{{ $open = append $open "gossip is unencrypted" }}{{ end }}
{{- else if ne $key.plain "refuse" }}{{ $open = append $open "the servers accept plaintext" }}
{{- end }}
{{- if not .Values.tokens.secretName }}{{ $open = append $open "clients need no token" }}{{ end }}
{{- join "; " $open }}
{{- end }}

{{/* Refuses the unsafe values that values.schema.json cannot express. */}}
{{- define "autopilot.validate" -}}
{{- $name := include "autopilot.name" . }}
{{- $replicas := int .Values.replicas }}
{{- if or (gt (len $name) 52) (not (regexMatch "^[a-z][a-z0-9-]*$" $name)) }}
  {{- fail (printf "the name %s must start with a letter and have at most 52 letters, digits and dashes; use another release name" $name) }}
{{- end }}
{{- if ge (mul 2 .Values.maxUnavailable) $replicas }}
  {{- fail "maxUnavailable must be less than half of replicas, or evictions can cost the quorum" }}
{{- end }}
{{- if gt (int .Values.minQuorum) $replicas }}
  {{- fail "minQuorum must not exceed replicas, or stopped servers remain voters; to scale down, first run \"autopilot operator autopilot set-config --min-quorum N\", then lower both values" }}
{{- end }}
{{- $key := include "autopilot.clusterKey" . | fromJson }}
{{- if and $key.secretName .Values.tls.secretName }}
  {{- fail "clusterKey.secretName conflicts with tls.secretName; use either a cluster key or certificates" }}
{{- end }}
{{- if and .Values.tokens.secretName (not .Values.tls.secretName) (or (not $key.secretName) (eq $key.plain "send")) }}
  {{- fail "tokens.secretName requires tls.secretName, or clusterKey.secretName after its step \"send\"; otherwise tokens travel in plaintext" }}
{{- end }}
{{- if and (include "autopilot.exposure" .) (not .Values.insecure) }}
  {{- fail (printf "every pod could use this release: %s. For a new release, set clusterKey.secretName and tokens.secretName. If you upgrade a secured one, keep its values with --reuse-values. To keep one open, or until it is secured, set insecure=true" (include "autopilot.exposure" .)) }}
{{- end }}
{{- if and (ne .Values.service.type "ClusterIP") (not .Values.tokens.secretName) }}
  {{- fail (printf "service.type %s requires tokens.secretName, or every client has full access" .Values.service.type) }}
{{- end }}
{{- with .Values.backup }}
  {{- if and (or .command .claimName) (not .interval) }}
    {{- fail "backup.command and backup.claimName require backup.interval, or no backup is taken" }}
  {{- end }}
{{- end }}
{{- range $key, $_ := .Values.podLabels }}
  {{- if has $key (list "app.kubernetes.io/name" "app.kubernetes.io/instance") }}
    {{- fail (printf "podLabels must not contain %s: the chart selects its pods by it" $key) }}
  {{- end }}
{{- end }}
{{- with (include "autopilot.current" . | fromJson).name }}
  {{- if ne . $name }}
    {{- fail (printf "this release runs as %s, and %s would start with empty volumes; keep nameOverride and fullnameOverride as they were" . $name) }}
  {{- end }}
{{- end }}
{{- $managed := list "config" "node-name" "node-id" "data-dir" "bind" "advertise" "raft-addr" "http-addr" "gossip-addr"
  "bootstrap-expect" "join" "shutdown-wait" "autopilot-min-quorum" "log-level" "log-json" "tls-cert" "tls-key" "tls-ca"
  "gossip-keys-file" "cluster-key-file" "cluster-key-plain" "http-names" "insecure"
  "backup-interval" "backup-dir" "backup-retain" "backup-command" }}
{{- $unsupported := dict
  "tls-verify-clients" "the kubelet's probes have no client certificate"
  "read-replica" "a cluster of read replicas has no voters"
  "exit-on-stdin-close" "the container has no standard input" }}
{{- range .Values.extraArgs }}
  {{- $flag := regexFind "^--?[a-z-]+" . | trimAll "-" }}
  {{- if has $flag $managed }}
    {{- fail (printf "extraArgs must not contain --%s: the chart sets it" $flag) }}
  {{- else if hasKey $unsupported $flag }}
    {{- fail (printf "extraArgs must not contain --%s: %s" $flag (get $unsupported $flag)) }}
  {{- end }}
{{- end }}
{{- end }}
