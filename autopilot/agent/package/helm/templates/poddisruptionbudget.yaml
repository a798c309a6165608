apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "autopilot.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "autopilot.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ int .Values.maxUnavailable }}
  selector:
    matchLabels:
      {{- include "autopilot.selector" . | nindent 6 }}
