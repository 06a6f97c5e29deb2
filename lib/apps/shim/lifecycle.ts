/** Ends the app's process and its children, but not before the peer has finished with them. */
import { Worker } from 'node:worker_threads'
import { ignore, settings } from './peer.js'

/**
 * The last part of the shutdown grace period (`endMs`), in which the shim no longer keeps the process alive. This lets
 * an idle app exit on its own before it is killed.
 */
const idleExitWindowMs = 400
/**
 * Service managers such as systemd send these signals to the peer and its apps at the same time. The shim doesn't pass
 * the signals on to the app until the peer has finished its tasks and closed the IPC channel.
 */
const deferredSignals = ['SIGTERM', 'SIGINT']

const { peer, endMs } = settings
let isStoppedByPeer = false

export function deferSignals(): void {
  // Without a listener, the signal would terminate the process.
  for (const signal of deferredSignals) process.on(signal, ignore)
}

export const isSignalDeferred = (event: string): boolean => deferredSignals.includes(event) && process.connected

export function markStoppedByPeer(): void {
  isStoppedByPeer = true
}

/** Terminates the app and its children once the peer has closed the IPC channel. */
export function terminateGroup(): void {
  for (const signal of deferredSignals) process.off(signal, ignore)
  if (process.platform === 'win32') process.exit()
  const endsAt = Date.now() + endMs
  const killSoon = (): unknown => setTimeout(() => process.kill(-process.pid, 'SIGKILL'), idleExitWindowMs).unref()
  // The app's signal listener might be waiting on an unref'd handle, which doesn't keep the process alive. With the IPC
  // channel closed, the process could exit too early, so this timer keeps it running.
  setTimeout(killSoon, endMs - idleExitWindowMs)
  process.once('exit', () => (isStoppedByPeer && process.ppid === peer) || killGroupAt(endsAt))
  process.kill(-process.pid, 'SIGTERM')
}

/**
 * Spawns a helper process that kills the process group at `time`. It is used when neither the app nor its peer will
 * still be running by then.
 */
function killGroupAt(time: number): void {
  if (process.permission?.has('child') === false) return
  const code = `setTimeout(() => process.kill(0, 'SIGKILL'), ${time} - Date.now())`
  const { spawn } = process.getBuiltinModule('node:child_process')
  spawn(process.execPath, ['-e', code], { stdio: 'ignore', env: {}, cwd: '/' })
}

/**
 * Kills the app if its peer exits. This uses a thread, because an app with a blocked event loop never sees its IPC
 * channel close. Windows terminates the app automatically.
 */
export function watchParent(): void {
  // Without --allow-worker, the app exits only when it sees the IPC channel close.
  if (process.platform === 'win32' || process.permission?.has('worker') === false) return
  const kill = `setTimeout(() => process.kill(-process.pid, 'SIGKILL'), ${endMs})`
  const code = `setInterval(() => process.ppid === ${peer} || ${kill}, 500)`
  new Worker(code, { eval: true, execArgv: [], env: {} }).on('error', ignore).unref()
}
