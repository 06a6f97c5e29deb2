import { once } from 'node:events'
import { fstatSync, writeFileSync } from 'node:fs'
import { warn } from './output.js'

/**
 * What stdout is to a command, which decides what happens when a write fails:
 *
 * - `result`: the command only prints, so it exits.
 * - `report`: the command finishes its work first.
 * - `log`: the command is a server. It keeps running, and its exit code is unaffected.
 */
type OutputRole = 'result' | 'report' | 'log'

/** Limit for output that waits for a stalled reader. Node.js itself buffers writes to a pipe without a limit. */
const maxBacklogBytes = 8 << 20
/** The same limit for streamed events. It is higher, so that a slow reader can still get all of a large burst. */
const maxStreamBacklogBytes = 16 << 20
/** How long a server that is exiting waits for its log to be read. */
const logFlushTimeoutMs = 3_000

let role: OutputRole = 'result'
let hasWarned = false

/** Handles write errors. Node.js keeps both streams open after one, so output resumes once a full disk has room. */
export function handleOutputErrors(): void {
  process.stderr.on('error', () => undefined)
  process.stdout.on('error', ({ code, message }: NodeJS.ErrnoException) => {
    if (role === 'log') return warnAboutLostOutput(message)
    // EPIPE is not a failure: the reader has seen enough, as with `| head`.
    if (code !== 'EPIPE') {
      warnAboutLostOutput(message)
      process.exitCode = 1
    }
    if (role === 'result') process.exit()
  })
  if (fstatSync(1).isFile()) process.stdout._write = writeFully
}

/** Keeps the command running when stdout fails. */
export function useOutputAs(wanted: 'report' | 'log'): void {
  role = wanted
  if (role === 'log') for (const stream of [process.stdout, process.stderr]) limitBacklog(stream)
}

/** Waits until pending output is written. A stalled log reader can only delay a server's exit, not prevent it. */
export function flushOutput(): Promise<unknown> {
  const writes = [process.stdout, process.stderr].map((stream) => new Promise((done) => stream.write('', done)))
  return new Promise((done) => {
    void Promise.all(writes).then(done)
    if (role === 'log') setTimeout(done, logFlushTimeoutMs).unref()
  })
}

/** Applies backpressure: waits for the reader if stdout or stderr has a full backlog. Resolves to whether it waited. */
export async function waitForReader(signal: AbortSignal): Promise<boolean> {
  const full = [process.stdout, process.stderr].filter((stream) => stream.writableLength >= maxStreamBacklogBytes)
  // Write errors are left to `handleOutputErrors`.
  await Promise.allSettled(full.map((stream) => once(stream, 'drain', { signal })))
  return full.length > 0
}

/** Waits until a terminal has caught up, so that little remains to be printed after Ctrl-C. */
export async function waitForTerminal(signal: AbortSignal): Promise<void> {
  const { stdout } = process
  if (stdout.isTTY && stdout.writableNeedDrain) await once(stdout, 'drain', { signal }).catch(() => undefined)
}

/** Reports an exit that can't wait for the command to finish or for its output to be read. */
export function abandonOutput(): void {
  if (role === 'log') return
  if (process.stdout.writableLength > 0)
    warnAboutLostOutput('its reader is too slow, so the remaining output is dropped')
  process.exitCode = 1
}

/**
 * Makes writes to a terminal asynchronous, like those to a pipe. Otherwise, a stalled terminal blocks the event loop,
 * and signal listeners never run. Node.js has no public API for this.
 */
export function unblockTerminal(): void {
  for (const stream of [process.stdout, process.stderr]) {
    const { _handle: handle } = stream as { _handle?: { fd?: number; setBlocking?(isBlocking: boolean): void } }
    // Unless libuv has reopened the terminal, the mode would also change for the other processes that use it.
    if (stream.isTTY && (handle?.fd ?? 0) > 2) handle?.setBlocking?.(false)
  }
  // With separate buffers, an error message could overtake the output on the same terminal.
  if (process.stdout.isTTY && process.stderr.isTTY && fstatSync(1).rdev === fstatSync(2).rdev) {
    process.stderr.write = process.stdout.write.bind(process.stdout)
  }
}

/** Node.js ignores a partial write to a file, so output truncated by a full disk would look like a success. */
function writeFully(chunk: Uint8Array, _: string, done: (error?: Error) => void): void {
  try {
    writeFileSync(1, chunk)
  } catch (error) {
    return done(error as Error)
  }
  return done()
}

/** Wraps `write` so that the limit also covers `console.log` in actors and message dumps. */
function limitBacklog(stream: NodeJS.WriteStream): void {
  const write = stream.write.bind(stream) as (...args: unknown[]) => boolean
  stream.write = (...args: unknown[]): boolean => {
    if (stream.writableLength < maxBacklogBytes || args[0] === '') return write(...args)
    if (stream === process.stdout) warnAboutLostOutput('its reader is too slow')
    const done = args.at(-1)
    if (typeof done === 'function') process.nextTick(done)
    return false
  }
}

function warnAboutLostOutput(reason: string): void {
  if (hasWarned) return
  hasWarned = true
  warn(`cannot write to stdout: ${reason}${role === 'log' ? '; log lines are dropped' : ''}`)
}
