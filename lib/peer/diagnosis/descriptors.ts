import type { Finding, Problem } from '../health/problems.js'
import type { CheckDeps } from './deps.js'

const subject = 'file descriptors'
/**
 * How long the problem stays active after the last detected shortage. It spans several checks, because a busy server
 * occasionally frees a descriptor even though the shortage continues.
 */
const problemTtlMs = 15_000

const explanations = {
  EMFILE: {
    cause: 'this process has run out of file descriptors (EMFILE), so it cannot open or accept connections',
    remedy: 'raise its limit (ulimit -n, LimitNOFILE), or look for leaked sockets and files',
  },
  ENFILE: {
    cause: 'this machine has run out of file descriptors (ENFILE), so it cannot open or accept connections',
    remedy: 'raise the system limit (fs.file-max), or look for leaked sockets and files',
  },
} satisfies Record<string, Pick<Finding, 'cause' | 'remedy'>>

/** Reports a lack of file descriptors, which the other checks would mistake for a wrong key, address or firewall. */
export function checkDescriptors({ transport, problems }: CheckDeps): void {
  const code = transport.descriptorShortage?.()
  if (code !== undefined) problems.report({ kind: 'limit', subject, ...explanations[code] }, problemTtlMs)
}

/** Returns the problem that {@link checkDescriptors} reports, if it is in the list. */
export function findDescriptorShortage(problems: readonly Problem[]): Problem | undefined {
  return problems.find((problem) => problem.kind === 'limit' && problem.subject === subject)
}
