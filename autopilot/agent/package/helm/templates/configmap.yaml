{{- /*
The bootstrap size equals the number of replicas, so the new pods of a scale-up are too few to form a second cluster,
even if they cannot reach the old ones. It is kept out of the pod template so that scaling restarts no pod.
*/ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "autopilot.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "autopilot.labels" . | nindent 4 }}
data:
  bootstrap-expect: {{ int .Values.replicas | quote }}
