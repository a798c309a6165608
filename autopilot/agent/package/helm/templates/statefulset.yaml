{{- include "autopilot.validate" . }}
{{- $name := include "autopilot.name" . }}
{{- $current := include "autopilot.current" . | fromJson }}
{{- $strategy := include "autopilot.strategy" . }}
{{- $repository := required "image.repository is required: build the package's Dockerfile and push the image" .Values.image.repository }}
{{- $key := include "autopilot.clusterKey" . | fromJson }}
{{- $scheme := or $key.secretName .Values.tls.secretName | empty | ternary "HTTP" "HTTPS" }}
{{- $backup := .Values.backup | default dict }}
{{- $secrets := dict }}
{{- with $key.secretName }}{{ $_ := set $secrets "key" . }}{{ end }}
{{- range $feature := list "tls" "gossip" "tokens" }}
  {{- with (get $.Values $feature).secretName }}{{ $_ := set $secrets $feature . }}{{ end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "autopilot.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No pod is ready without a quorum, so they must start together.
  podManagementPolicy: Parallel
  updateStrategy:
    {{- if and (eq $strategy "OnDelete") $current.defaulted }}
    # With a partition above the last ordinal, no pod is restarted. The next upgrade can switch to OnDelete.
    type: RollingUpdate
    rollingUpdate:
      partition: {{ int .Values.replicas }}
    {{- else if eq $strategy "RollingUpdate" }}
    type: RollingUpdate
    rollingUpdate:
      {{- merge (dict) (dig "rollingUpdate" dict (.Values.updateStrategy | default dict)) (dict "partition" 0) | toYaml | nindent 6 }}
    {{- else }}
    type: OnDelete
    rollingUpdate: null
    {{- end }}
  selector:
    matchLabels:
      {{- include "autopilot.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "autopilot.selector" . | nindent 8 }}
      {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.shutdownWaitSeconds 30 }}
      automountServiceAccountToken: false
      # The variables generated for a Service could collide with the agent's AUTOPILOT_* variables.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        {{- with .Values.user }}
        runAsUser: {{ int . }}
        {{- end }}
        {{- $group := kindIs "invalid" .Values.group | ternary .Values.user .Values.group }}
        {{- if not (kindIs "invalid" $group) }}
        runAsGroup: {{ int $group }}
        fsGroup: {{ int $group }}
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        {{- range $key, $action := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.hosts }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $action }}
          # Otherwise a tainted node, such as a control plane node, counts as empty and blocks scheduling.
          nodeTaintsPolicy: Honor
          {{- if and (eq $key "kubernetes.io/hostname") (eq $action "DoNotSchedule") (not $current.crowded) }}
          # While one of three nodes is drained, its pod waits instead of sharing a node with another voter permanently.
          minDomains: 3
          {{- end }}
          labelSelector:
            matchLabels:
              {{- include "autopilot.selector" $ | nindent 14 }}
        {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      containers:
        - name: autopilot
          image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - agent
            - --node-id=$(AUTOPILOT_AGENT_NODE_NAME)
            - --data-dir=/var/lib/autopilot/data
            - {{ printf "--bind=%s" .Values.bind | quote }}
            - --join={{ $name }}-headless.{{ .Release.Namespace }}.svc:8301
            - --autopilot-min-quorum={{ int .Values.minQuorum }}
            - --shutdown-wait={{ int .Values.shutdownWaitSeconds }}s
            - --log-level={{ .Values.log.level }}
            {{- if .Values.log.json }}
            - --log-json
            {{- end }}
            {{- if $secrets.key }}
            - --cluster-key-file=/etc/autopilot/key/cluster.key
            - --cluster-key-plain={{ $key.plain }}
            {{- $service := printf "%s.%s" $name .Release.Namespace }}
            {{- $names := list $name $service (print $service ".svc") (print $service ".svc.cluster.local") }}
            - --http-names={{ concat $names ($key.names | default list) | join "," }}
            {{- end }}
            {{- if $secrets.tls }}
            - --tls-ca=/etc/autopilot/tls/ca.pem
            - --tls-cert=/etc/autopilot/tls/$(AUTOPILOT_AGENT_NODE_NAME).pem
            - --tls-key=/etc/autopilot/tls/$(AUTOPILOT_AGENT_NODE_NAME)-key.pem
            {{- end }}
            {{- if $secrets.gossip }}
            - --gossip-keys-file=/etc/autopilot/gossip/keys
            {{- end }}
            {{- if $secrets.tokens }}
            - --config=/etc/autopilot/tokens/tokens.toml
            {{- end }}
            {{- with $backup.interval }}
            - --backup-interval={{ . }}
            - --backup-dir={{ empty $backup.claimName | ternary "/var/lib/autopilot/backups" "/var/backups/autopilot" }}
            - --backup-retain={{ $backup.retain | default 30 | int }}
            {{- with $backup.command }}
            # Kubernetes turns each $$ into $, and would otherwise expand $(NAME).
            - {{ printf "--backup-command=%s" (replace "$" "$$" .) | quote }}
            {{- end }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: AUTOPILOT_AGENT_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # Set as an environment variable, because earlier images would reject the flag.
            - name: AUTOPILOT_AGENT_CLUSTER_NAME
              value: {{ include "autopilot.clusterName" . | quote }}
            - name: AUTOPILOT_AGENT_ADVERTISE
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: AUTOPILOT_AGENT_BOOTSTRAP_EXPECT
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: bootstrap-expect}
            {{- if .Values.insecure }}
            # A variable too, so that the image can be rolled back.
            - name: AUTOPILOT_AGENT_INSECURE
              value: "true"
            {{- end }}
            {{- if eq $scheme "HTTPS" }}
            # For the command line in "kubectl exec".
            - name: AUTOPILOT_CACERT
              value: /etc/autopilot/{{ empty $secrets.key | ternary "tls" "key" }}/ca.pem
            - name: AUTOPILOT_HTTP_ADDR
              value: https://localhost:8500
            {{- end }}
          ports:
            - {name: raft, containerPort: 8300}
            - {name: gossip, containerPort: 8301, protocol: UDP}
            - {name: api, containerPort: 8500}
          # A server passes /livez while it loads or repairs its data. Images before 0.1.3 do not, and get ten minutes.
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Three failures outlast an election.
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/autopilot}
            {{- range $feature, $_ := $secrets }}
            - {name: {{ $feature }}, mountPath: /etc/autopilot/{{ $feature }}, readOnly: true}
            {{- end }}
            {{- if $backup.claimName }}
            - {name: backups, mountPath: /var/backups/autopilot}
            {{- end }}
      {{- if or $secrets $backup.claimName }}
      volumes:
        {{- range $feature, $secret := $secrets }}
        - name: {{ $feature }}
          secret:
            secretName: {{ quote $secret }}
        {{- end }}
        {{- with $backup.claimName }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ quote . }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
