// For `node --import`, in place of tsx.
import { register } from './register.mjs'

register()
// Set by `run.ts --compress`. Child processes inherit it, whereas tests clear NODE_OPTIONS.
if (process.env.TELEPATHINE_TEST_SAVINGS) await import('../force-compression.ts')
