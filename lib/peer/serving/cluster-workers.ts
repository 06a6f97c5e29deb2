/** Workers of node:cluster share the port of a web server, so programs expect that of a peer's port too. */
import type { Cluster } from 'node:cluster'
import { errorCodeOf } from '../../common/thrown.js'

/** Whether an error says that the port is taken, and this process is a worker of node:cluster. */
export function isPortTakenInWorker(error: unknown): boolean {
  return (
    errorCodeOf(error) === 'EADDRINUSE' && (process.getBuiltinModule('node:cluster') as unknown as Cluster).isWorker
  )
}

/** Adds the remedy to such an error. It stays the system's error, as programs test its code. */
export function addClusterWorkerHint(error: unknown): unknown {
  if (!(error instanceof Error) || !isPortTakenInWorker(error)) return error
  const { message, stack } = error
  error.message += " (workers of node:cluster cannot share a peer's port: add cluster.worker.id to it, or use port 0)"
  if (stack !== undefined) error.stack = stack.replace(message, () => error.message)
  return error
}
