apiVersion: v2
name: raftkv
description: A raftkv cluster with TLS, authentication and backups, for certificates from your own CA
type: application
version: 1.10.0
appVersion: 1.10.0
