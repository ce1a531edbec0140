{{- define "raftkv.applicationPod" -}}
{{- $chart := first . }}
{{- $application := last . -}}
restartPolicy: OnFailure
{{ include "raftkv.pod" $chart }}
containers:
  - name: add
    {{- include "raftkv.container" $chart | nindent 4 }}
    command:
      - raftkv
      - app
      - add
      - {{ quote $application.name }}
      - --timeout=1h
      - --quota={{ $application.quota }}
      {{- with $application.cacheQuota }}
      - --cache-quota={{ . }}
      {{- end }}
    env:
      {{- include "raftkv.clientVariables" (list $chart "root") | nindent 6 }}
    resources:
      {{- include "raftkv.resources" (list ($chart.Values.appAdd).resources "10m" "128Mi") | nindent 6 }}
    volumeMounts:
      {{- include "raftkv.secretMounts" (list "root") | trim | nindent 6 }}
volumes:
  {{- include "raftkv.secretVolumes" (list $chart "root") | trim | nindent 2 }}
{{- end }}

{{- $metadata := include "raftkv.podMetadata" (list . "raftkv-app") }}
{{- $names := list }}
{{- range .Values.applications }}
{{- if has .name $names }}
  {{- fail (printf "applications: %s is listed twice" .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- $pod := include "raftkv.applicationPod" (list $ .) }}
---
# This Job waits until a person has run `raftkv init`. As a hook, it would block the installation until then.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job can be neither changed nor run again, so each upgrade gives it a new name.
  name: kv-app-{{ .name }}-{{ print $metadata $pod $.Release.Revision | sha256sum | trunc 8 }}
  namespace: {{ quote $.Release.Namespace }}
  labels: { app: raftkv-app }
spec:
  backoffLimit: 1000
  template:
    metadata:
      {{- $metadata | nindent 6 }}
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
