{{- if (.Values.monitoring).podMonitorEnabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: kv
  namespace: {{ quote .Release.Namespace }}
  labels: {{ merge (dict) (.Values.monitoring.podMonitorAdditionalLabels | default dict) (dict "app" "raftkv") | toJson }}
spec:
  selector:
    matchLabels: { app: raftkv }
  podMetricsEndpoints:
    - port: monitoring
      relabelings:
        # The alerts need a job whose name begins with raftkv, and that differs between clusters.
        - { sourceLabels: [__meta_kubernetes_namespace], targetLabel: job, replacement: raftkv-$1 }
        # A pod's address changes whenever the pod is replaced.
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
{{- end }}
