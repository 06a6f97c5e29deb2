/** The format in which peers exchange their problems. */
import { systemKey } from '../names.js'
import { maxProblemsPerKind, type Problem, problemKinds, maxProblemTextLength } from '../health/problems.js'

/**
 * The name under which a peer advertises its problems, as JSON.
 */
export const problemsAdvertisementName = 'health'
export const problemsAdvertisementKey = systemKey(problemsAdvertisementName)
/**
 * Maximum size of an encoded problem list. Larger lists from other peers are ignored, and the local list is truncated
 * to fit.
 */
const maxAdvertisementBytes = 16 << 10

export function encodeProblems(problems: readonly Problem[]): Uint8Array | undefined {
  if (problems.length === 0) return undefined
  const bytes = new TextEncoder().encode(JSON.stringify(problems))
  return bytes.length <= maxAdvertisementBytes ? bytes : encodeProblems(problems.slice(0, -1))
}

export function decodeProblems(bytes: Uint8Array): Problem[] {
  try {
    const list: unknown = bytes.length > maxAdvertisementBytes ? [] : JSON.parse(new TextDecoder().decode(bytes))
    return (list as Problem[])
      .filter(isProblem)
      .slice(0, maxProblemsPerKind * problemKinds.length)
      .map(({ kind, subject, cause, remedy, since }) => ({ kind, subject, cause, remedy, since }))
  } catch {
    return []
  }
}

function isProblem({ kind, subject, cause, remedy, since }: Problem): boolean {
  const isValidString = (text: unknown): boolean => typeof text === 'string' && text.length <= maxProblemTextLength
  return [kind, subject, cause, remedy].every(isValidString) && Number.isFinite(since)
}
