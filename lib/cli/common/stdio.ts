import { once } from 'node:events'
import { fstatSync, writeFileSync } from 'node:fs'
import { warn } from './output.js'

/**
 * How a command uses stdout, which determines what happens when a write fails:
 *
 * - `result`: printing is the command's only job, so it exits.
 * - `report`: the command finishes its work first.
 * - `log`: the command is a server. It keeps running, and its exit code is unaffected.
 */
type OutputRole = 'result' | 'report' | 'log'

/**
 * Maximum amount of a server's log output that is buffered if the process reading it stalls. Node.js itself buffers
 * writes to a pipe without limit.
 */
const maxBacklogBytes = 8 << 20
/**
 * Maximum output buffered when printing streamed events. It is higher than `maxBacklogBytes`, so that a slow consumer
 * can still receive all of a large burst.
 */
const maxStreamBacklogBytes = 16 << 20
/** How long an exiting server waits for its log to be read. */
const logFlushTimeoutMs = 3_000

let outputRole: OutputRole = 'result'
let hasWarnedAboutOutput = false

/**
 * Handles write errors on stdout and stderr. Node.js keeps both open after an error, so output resumes once a full disk
 * has space again.
 */
export function handleOutputErrors(): void {
  process.stderr.on('error', () => undefined)
  process.stdout.on('error', ({ code, message }: NodeJS.ErrnoException) => {
    if (outputRole === 'log') return warnAboutLostOutput(message)
    // EPIPE is not a failure. It means that the next process in the pipeline has read all it needs, as with `| head`.
    if (code !== 'EPIPE') {
      warnAboutLostOutput(message)
      process.exitCode = 1
    }
    if (outputRole === 'result') process.exit()
  })
  if (fstatSync(1).isFile()) process.stdout._write = writeFully
}

/** Sets the role of stdout, so that the command keeps running if a write fails. */
export function setOutputRole(wanted: 'report' | 'log'): void {
  outputRole = wanted
  if (outputRole === 'log') for (const stream of [process.stdout, process.stderr]) limitBacklog(stream)
}

/**
 * Waits until pending output is written. A server waits at most `logFlushTimeoutMs`, so that a stalled log consumer
 * can't prevent it from exiting.
 */
export function flushOutput(): Promise<unknown> {
  const writes = [process.stdout, process.stderr].map((stream) => new Promise((done) => stream.write('', done)))
  return new Promise((done) => {
    void Promise.all(writes).then(done)
    if (outputRole === 'log') setTimeout(done, logFlushTimeoutMs).unref()
  })
}

/**
 * Applies backpressure: if stdout or stderr has buffered `maxStreamBacklogBytes` or more, waits for it to drain.
 * Resolves with whether it had to wait.
 */
export async function waitForOutputDrain(signal: AbortSignal): Promise<boolean> {
  const full = [process.stdout, process.stderr].filter((stream) => stream.writableLength >= maxStreamBacklogBytes)
  // Write errors are left to `handleOutputErrors`.
  await Promise.allSettled(full.map((stream) => once(stream, 'drain', { signal })))
  return full.length > 0
}

/** If stdout is a terminal, waits for it to drain, so that little output remains to be printed after Ctrl-C. */
export async function waitForTerminalDrain(signal: AbortSignal): Promise<void> {
  const { stdout } = process
  if (stdout.isTTY && stdout.writableNeedDrain) await once(stdout, 'drain', { signal }).catch(() => undefined)
}

/**
 * Sets a failure exit code, and warns about unwritten output, when a command has to exit before it has finished. Does
 * nothing for servers.
 */
export function reportIncompleteOutput(): void {
  if (outputRole === 'log') return
  if (process.stdout.writableLength > 0)
    warnAboutLostOutput('its reader is too slow, so the remaining output is dropped')
  process.exitCode = 1
}

/**
 * Makes writes to a terminal asynchronous, like those to a pipe. Otherwise, a stalled terminal blocks the event loop,
 * and signal listeners never run. Node.js has no public API for this.
 */
export function makeTerminalNonBlocking(): void {
  for (const stream of [process.stdout, process.stderr]) {
    const { _handle: handle } = stream as { _handle?: { fd?: number; setBlocking?(isBlocking: boolean): void } }
    // Only do this if libuv has reopened the terminal (fd above 2). Otherwise, it would also become non-blocking for
    // other processes.
    if (stream.isTTY && (handle?.fd ?? 0) > 2) handle?.setBlocking?.(false)
  }
  // If both streams go to the same terminal, send stderr through stdout. With separate buffers, an error message could
  // overtake earlier output.
  if (process.stdout.isTTY && process.stderr.isTTY && fstatSync(1).rdev === fstatSync(2).rdev) {
    process.stderr.write = process.stdout.write.bind(process.stdout)
  }
}

/**
 * Writes a whole chunk to stdout, or fails. Node.js ignores partial writes to a file, so output truncated by a full
 * disk would otherwise look like a success.
 */
function writeFully(chunk: Uint8Array, _: string, done: (error?: Error) => void): void {
  try {
    writeFileSync(1, chunk)
  } catch (error) {
    return done(error as Error)
  }
  return done()
}

/**
 * Wraps `stream.write` to drop output while `maxBacklogBytes` or more are buffered. This also limits output from other
 * code, such as `console.log` in Nanite actors and message dumps.
 */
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
  if (hasWarnedAboutOutput) return
  hasWarnedAboutOutput = true
  warn(`cannot write to stdout: ${reason}${outputRole === 'log' ? '; log lines are dropped' : ''}`)
}
