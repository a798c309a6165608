{{/*
The deployed state of the release, as JSON. Without a connection to Kubernetes, as in "helm template", it is {}.
  connected  true
  name       the release's StatefulSet, if it exists
  crowded    whether its pods share fewer than three hosts, and the StatefulSet permits that
  unsafe     whether a rolling update would stop a server that the quorum needs
  defaulted  whether its rollingUpdate is the API server's default, which a server-side apply cannot remove
*/}}
{{- define "autopilot.current" -}}
{{- $current := dict }}
{{- $selector := include "autopilot.selector" . | fromYaml }}
{{- $sets := lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}
{{- if $sets }}{{ $_ := set $current "connected" true }}{{ end }}
{{- range $set := $sets.items }}
  {{- if deepEqual $set.spec.selector.matchLabels $selector }}
    {{- $hosts := list }}
    {{- $ready := list }}
    {{- $replicas := int $set.spec.replicas }}
    {{- range $ordinal := until $replicas }}
      {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $set.metadata.name $ordinal) }}
      {{- with dig "spec" "nodeName" "" $pod }}{{ $hosts = append $hosts . }}{{ end }}
      {{- range dig "status" "conditions" list $pod }}
        {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
          {{- $ready = append $ready $ordinal }}
        {{- end }}
      {{- end }}
    {{- end }}
    {{- /* The controller begins with the highest ordinal, whatever the state of the lower ones. */}}
    {{- $skipsUnready := and $ready (ge (last $ready) (len $ready)) }}
    {{- $_ := set $current "unsafe" (and $skipsUnready (le (mul 2 (sub (len $ready) 1)) $replicas)) }}
    {{- $strict := contains "minDomains" (toJson $set.spec.template.spec.topologySpreadConstraints) }}
    {{- $_ := set $current "crowded" (and (not $strict) (lt (len (uniq $hosts)) 3)) }}
    {{- $owned := contains "f:rollingUpdate" (toJson $set.metadata.managedFields) }}
    {{- $_ := set $current "defaulted" (and (hasKey $set.spec.updateStrategy "rollingUpdate") (not $owned)) }}
    {{- $_ := set $current "name" $set.metadata.name }}
  {{- end }}
{{- end }}
{{- toJson $current }}
{{- end }}

{{/* The update strategy: the user's, or a rolling update if that is known to be safe. */}}
{{- define "autopilot.strategy" -}}
{{- $current := include "autopilot.current" . | fromJson }}
{{- $given := .Values.updateStrategy | default dict }}
{{- if $given.type }}{{ $given.type }}
{{- else if and $current.connected (not $current.unsafe) }}RollingUpdate
{{- else }}OnDelete{{ end }}
{{- end }}
