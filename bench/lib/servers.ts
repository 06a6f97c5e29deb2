import { spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { assignGroupId } from './firewall.js'
import { freePorts } from './peers.js'
import { until } from './time.js'

/** An alternative's server process, listening on loopback and using a temporary directory. */
export interface Server {
  readonly pid: number
  readonly port: number
  /** Sends a signal, unless the process has exited. */
  signal(signal: 'SIGKILL' | 'SIGSTOP' | 'SIGCONT'): void
  end(): Promise<void>
}

/** Functions that kill the running servers. */
const serverKillers = new Set<() => void>()
process.on('exit', () => {
  for (const kill of serverKillers) kill()
})

/** When Redis syncs its append-only file to disk: never, once per second, or before each response. */
export type Fsync = 'never' | 'everysec' | 'always'

/**
 * Starts a Redis server on a free port, with no output buffer limit for slow subscribers. If `directory` is given, it
 * is kept after the server exits.
 */
export async function startRedis({
  fsync = 'never',
  directory,
}: { fsync?: Fsync; directory?: string } = {}): Promise<Server> {
  const [port = 0] = await freePorts(1)
  return startServer('redis-server', port, (dir) => [
    '--bind',
    '127.0.0.1',
    '--port',
    `${port}`,
    '--dir',
    directory ?? dir,
    '--save',
    '',
    '--loglevel',
    'warning',
    '--appendonly',
    fsync === 'never' ? 'no' : 'yes',
    ...(fsync === 'never' ? [] : ['--appendfsync', fsync]),
    '--client-output-buffer-limit',
    'pubsub 0 0 0',
  ])
}

/** Starts a NATS server on a free port. */
export async function startNats(): Promise<Server> {
  const [port = 0] = await freePorts(1)
  return startServer('nats-server', port, () => ['--addr', '127.0.0.1', '--port', `${port}`])
}

/** Starts a server process, and waits until it listens on the given loopback port. */
export async function startServer(name: string, port: number, args: (dir: string) => string[]): Promise<Server> {
  const dir = mkdtempSync(join(tmpdir(), `bench-${name}-`))
  const child = spawn(name, args(dir), { stdio: 'ignore', ...assignGroupId() })
  let hasExited = false
  const exited = new Promise<void>((resolve) => child.once('close', () => resolve()).once('error', () => resolve()))
  const clean = (): void => rmSync(dir, { recursive: true, force: true })
  const kill = (): void => {
    child.kill('SIGKILL')
    clean()
  }
  serverKillers.add(kill)
  void exited.then(() => {
    hasExited = true
    serverKillers.delete(kill)
    clean()
  })
  await until(
    `${name} listens`,
    async () => {
      if (hasExited) throw new Error(`${name} ended before it listened`)
      return isListening(port)
    },
    20_000,
    20,
  )
  return {
    pid: child.pid ?? 0,
    port,
    signal: (signal) => void child.kill(signal),
    async end() {
      child.kill('SIGTERM')
      const timer = setTimeout(() => child.kill('SIGKILL'), 5_000)
      child.kill('SIGCONT') // A frozen process can't handle SIGTERM.
      await exited
      clearTimeout(timer)
    },
  }
}

/** Whether anything is listening on a loopback port. */
const isListening = (port: number): Promise<boolean> =>
  new Promise((resolve) => {
    const socket = connect(port, '127.0.0.1', () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
