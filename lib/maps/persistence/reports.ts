/** The messages of `persistShared`. System errors go in `detail`, which other peers don't see. */
import { codeOf, reasonOf } from '../../common/thrown.js'
import type { Report } from '../../common/warnings.js'
import { redactError } from '../../common/secrets.js'
import type { ExitWarning } from '../../peer/events/exit-hook.js'
import type { Finding } from '../../peer/health/problems.js'

const diskRemedy = 'free up disk space, or make the persistShared directory writable'

/** Has the system's error code, such as `ENOSPC`. */
export function saveError(path: string, cause: unknown): Error {
  const text = `cannot save shared data in ${path}: ${reasonOf(cause)}; ${diskRemedy}`
  return redactError(Object.assign(new Error(text, { cause }), { code: codeOf(cause), path }))
}

export function failingDisk(path: string, { code = 'unknown error' }: NodeJS.ErrnoException): Finding {
  const cause = `shared maps and counters cannot be saved (${code})`
  return { kind: 'disk', subject: 'persistShared', cause, detail: path, remedy: diskRemedy }
}

export function unsavedAtStop(name: string, error: unknown): Report {
  const cause = `${name} stopped without saving its latest maps and counters`
  const remedy = 'keep another peer running until this one can save again'
  return { code: 'ERR_STOPPED', subject: 'persistShared', lost: 'writes', cause, detail: reasonOf(error), remedy }
}

export function unsavedAtExit(name: string, error?: unknown): ExitWarning {
  const cause = `the process exited before ${name} could save its latest maps and counters`
  if (error === undefined) return { cause, remedy: 'await peer.ready() before exiting' }
  return { cause, detail: reasonOf(error), remedy: diskRemedy }
}

export function damaged(path: string, keptAs: string): Report {
  const cause = 'a persistShared file is damaged or incomplete, so only its intact parts were loaded'
  return aboutFile(
    'damaged',
    path,
    cause,
    `it is kept as ${keptAs}: delete that, or restore a backup if data is missing`,
  )
}

export function outdated(path: string): Report {
  const cause = 'a persistShared file is over 30 days old, so keys that were deleted since then may have reappeared'
  return aboutFile('outdated', path, cause, 'if other peers kept running, delete those keys again')
}

export function misnamed(path: string): Report {
  const cause = 'a file in the persistShared directory was ignored because of its name'
  return aboutFile(
    'misnamed',
    path,
    cause,
    'move it away, or rename it to 16 lowercase hex digits plus .shared to load it',
  )
}

function aboutFile(what: string, path: string, cause: string, remedy: string): Report {
  return { code: 'ERR_VALUE', subject: `${what} ${path}`, cause, detail: path, remedy }
}

export function cleanupFailed(path: string, error: unknown): Report {
  return {
    code: 'ERR_OPTION',
    subject: 'persistShared cleanup',
    cause: "another process's file in the persistShared directory cannot be merged and removed",
    detail: `${path}: ${reasonOf(error)}`,
    remedy: 'share a directory only among processes of one cluster and one user',
  }
}
