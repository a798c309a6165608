apiVersion: v1
kind: Service
metadata:
  name: {{ include "autopilot.name" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "autopilot.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Servers must find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "autopilot.selector" . | nindent 4 }}
  ports:
    - {name: raft, port: 8300, targetPort: raft}
    - {name: gossip, port: 8301, targetPort: gossip, protocol: UDP}
    - {name: api, port: 8500, targetPort: api}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "autopilot.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "autopilot.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "autopilot.selector" . | nindent 4 }}
  ports:
    - {name: api, port: 8500, targetPort: api}
