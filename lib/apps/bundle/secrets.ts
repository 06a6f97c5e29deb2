/** What a deploy must not ship. */
import { createHash, createPrivateKey } from 'node:crypto'

/** Names of files and folders that are never deployed: secrets, repositories, leftovers. */
export const secretName = new RegExp(
  String.raw`^(\.(git|hg|svn|npmrc|yarnrc|yarnrc\.yml|netrc|env|env\..*|ssh|aws|DS_Store|telepathine)` +
    String.raw`|id_(rsa|dsa|ecdsa|ed25519)(\..*)?)$`,
)

/** A private Ed25519 key in PKCS #8 has a fixed beginning and 32 bytes. */
const derStart = Buffer.from('302e020100300506032b657004220420', 'hex')
const inBase64 = /MC4CAQAwBQYDK2VwBCIEI[A-Za-z0-9+/]{43}/g

/** A PEM in base64 once more, as in Kubernetes secrets and CI variables. */
const wrapped = /LS0tLS1CRUdJTiBQUklWQVRFIEtFWS0tLS0t[A-Za-z0-9+/\s]{90,200}/g

/** Identifies a private key without revealing it. Empty for a text that is no key. */
export function keyMark(pem: string): string {
  try {
    return markOf(createPrivateKey(pem).export({ type: 'pkcs8', format: 'der' }))
  } catch {
    return ''
  }
}

/** The marks of the private Ed25519 keys in a file: DER, or PEM as UTF-8, UTF-16 or base64, also in other text. */
export function keysIn(data: Buffer): string[] {
  if (data.subarray(0, derStart.length).equals(derStart)) return [markOf(data)]
  const text = data.toString('latin1')
  const found = (text.includes('M\0C\u00004\0') ? text.replaceAll('\0', '') : text).match(inBase64) ?? []
  const inner = (text.match(wrapped) ?? []).flatMap((pem) => keysIn(Buffer.from(pem, 'base64')))
  return [...found.map((key) => markOf(Buffer.from(key, 'base64'))), ...inner]
}

function markOf(der: Buffer): string {
  return createHash('sha256').update(der.subarray(0, 48)).digest('hex')
}
