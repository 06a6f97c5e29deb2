/**
 * Helpers for explaining `EADDRINUSE` in a `node:cluster` worker. Workers share a web server's port, so users might
 * wrongly expect them to share a peer's port too.
 */
import type { Cluster } from 'node:cluster'
import { errorCodeOf } from '../../common/thrown.js'

/** Whether the error is `EADDRINUSE` and this process is a `node:cluster` worker. */
export function isPortTakenInWorker(error: unknown): boolean {
  return (
    errorCodeOf(error) === 'EADDRINUSE' && (process.getBuiltinModule('node:cluster') as unknown as Cluster).isWorker
  )
}

/**
 * Appends a hint to an `EADDRINUSE` error in a cluster worker. The original error is kept, because applications check
 * its code.
 */
export function addClusterWorkerHint(error: unknown): unknown {
  if (!(error instanceof Error) || !isPortTakenInWorker(error)) return error
  const { message, stack } = error
  error.message += " (workers of node:cluster cannot share a peer's port: add cluster.worker.id to it, or use port 0)"
  if (stack !== undefined) error.stack = stack.replace(message, () => error.message)
  return error
}
