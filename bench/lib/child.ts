import { fork, type ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { childFlags } from './arguments.js'
import { build } from './build.js'
import { assignGroupId } from './firewall.js'
import { childrenDir } from './directories.js'
import type { CommandResponse, Commands, CommandRequest } from './serve.js'

/** A handle for a child process with typed commands. The child's side is in `serve.ts`. */
export interface Child<C extends Commands> {
  readonly pid: number
  call<K extends keyof C & string>(command: K, ...args: Parameters<C[K]>): Promise<Awaited<ReturnType<C[K]>>>
  /** Sends a signal without waiting for its effect. */
  signal(signal: 'SIGKILL' | 'SIGSTOP' | 'SIGCONT'): void
  /** Terminates the process and waits for it to exit. */
  end(): Promise<void>
}

/** Options for starting a child process. */
export interface ChildOptions {
  execArgv?: string[]
  /** Whether the child gets its own empty network namespace, which requires root. */
  ownNetwork?: boolean
}

const runningChildren = new Set<ChildProcess>()
const callTimeoutMs = 180_000

// Use SIGKILL, because a process frozen by SIGSTOP doesn't react to its IPC channel closing.
process.on('exit', () => {
  for (const child of runningChildren) child.kill('SIGKILL')
})
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => process.exit(1))

/** Starts bench/children/`script` and resolves when it is ready for commands. */
export async function spawnChild<C extends Commands>(script: string, options: ChildOptions = {}): Promise<Child<C>> {
  await build()
  const execArgv = ['--no-deprecation', ...childFlags, ...(options.execArgv ?? [])]
  const child = fork(join(childrenDir, `${script}.js`), [], {
    ...(options.ownNetwork ? { execPath: 'unshare', execArgv: ['-n', process.execPath, ...execArgv] } : { execArgv }),
    ...assignGroupId(),
  })
  runningChildren.add(child)
  const waiting = new Map<number, { resolve(result: unknown): void; reject(error: Error): void }>()
  const exited = new Promise<void>((resolve) =>
    child.once('exit', () => {
      runningChildren.delete(child)
      for (const { reject } of waiting.values()) reject(new Error(`child ${script} (${child.pid}) ended`))
      waiting.clear()
      resolve()
    }),
  )
  child.on('error', () => {}) // Ignore failed sends to a killed child.
  await new Promise<void>((resolve, reject) => {
    child.once('message', () => resolve())
    void exited.then(() => reject(new Error(`child ${script} did not start`)))
  })
  child.on('message', ({ id, result, error }: CommandResponse) => {
    const pending = waiting.get(id)
    waiting.delete(id)
    if (error === undefined) pending?.resolve(result)
    else pending?.reject(new Error(error))
  })

  let lastId = 0
  return {
    pid: child.pid ?? 0,
    call(command, ...args) {
      const request: CommandRequest = { id: ++lastId, command, args }
      return new Promise((resolve, reject) => {
        const timer = setTimeout(() => settle(() => reject(new Error(`${command}: no answer`))), callTimeoutMs)
        const settle = (finish: () => void): void => {
          clearTimeout(timer)
          waiting.delete(request.id)
          finish()
        }
        waiting.set(request.id, {
          resolve: (result) => settle(() => resolve(result as never)),
          reject: (error) => settle(() => reject(error)),
        })
        if (child.connected) child.send(request)
        else settle(() => reject(new Error(`child ${script} (${child.pid}) is gone`)))
      })
    },
    signal: (signal) => void child.kill(signal),
    async end() {
      if (child.connected) child.disconnect()
      const timer = setTimeout(() => child.kill('SIGKILL'), 5_000)
      await exited
      clearTimeout(timer)
    },
  }
}

/** Starts several children, four at a time. Any more would compete for the CPU and time out. */
export async function spawnChildren<C extends Commands>(
  count: number,
  script: string,
  options: ChildOptions = {},
): Promise<Child<C>[]> {
  const children: Child<C>[] = []
  while (children.length < count) {
    const batch = Math.min(4, count - children.length)
    children.push(...(await Promise.all(Array.from({ length: batch }, () => spawnChild<C>(script, options)))))
  }
  return children
}

/** Terminates all the children concurrently. */
export const endAll = async (children: readonly { end(): Promise<void> }[]): Promise<void> => {
  await Promise.all(children.map((child) => child.end()))
}
