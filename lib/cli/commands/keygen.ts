import { writeFileSync } from 'node:fs'
import type { Command } from 'commander'

/** Size of a network key (256 bits). It is encoded as base64url, so it needs no quoting in a shell. */
const keyBytes = 32

interface Options {
  readonly deploy?: boolean
  readonly json?: boolean
  readonly out?: string
}

/** Adds the `keygen` command, which generates a network key or a key pair for deploying apps. */
export function keygen(program: Command): void {
  program
    .command('keygen')
    .description('generate a network key or a deploy key pair')
    .option(
      '--deploy',
      'generate a deploy key pair: you sign apps with the private key, and peers verify them with the public key',
    )
    .option(
      '--out <file>',
      'write the key to a new file that only you can read; with --deploy, also write the public key to <file>.pub',
    )
    .option('--json', 'output as JSON')
    .action((options: Options) => {
      const keys: Readonly<Record<string, string>> = options.deploy
        ? generateDeployKeys()
        : { networkKey: networkKey() }
      const { networkKey: secret = keys['privateKey'] ?? '', publicKey } = keys
      const text = (key: string): string => (key.endsWith('\n') ? key : `${key}\n`)
      if (options.out !== undefined) {
        writeFileSync(options.out, text(secret), { mode: 0o600, flag: 'wx' })
        if (publicKey !== undefined) writeFileSync(`${options.out}.pub`, text(publicKey), { flag: 'wx' })
        return
      }
      process.stdout.write(options.json ? `${JSON.stringify(keys)}\n` : text(secret) + (publicKey ?? ''))
    })
}

function networkKey(): string {
  const { randomBytes } = process.getBuiltinModule('node:crypto')
  return randomBytes(keyBytes).toString('base64url')
}

function generateDeployKeys(): { publicKey: string; privateKey: string } {
  const { generateKeyPairSync } = process.getBuiltinModule('node:crypto')
  return generateKeyPairSync('ed25519', {
    publicKeyEncoding: { type: 'spki', format: 'pem' },
    privateKeyEncoding: { type: 'pkcs8', format: 'pem' },
  })
}
