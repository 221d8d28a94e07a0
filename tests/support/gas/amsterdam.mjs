// EVMs with a chosen fork's gas prices. Reads one JSON request per line and writes one answer.
import { createInterface } from 'node:readline'
import { createBlock } from '@ethereumjs/block'
import { Mainnet, createCustomCommon } from '@ethereumjs/common'
import { SimpleStateManager } from '@ethereumjs/statemanager'
import { createLegacyTx } from '@ethereumjs/tx'
import { Account, bytesToHex, createAddressFromString, createBlockLevelAccessList, hexToBytes } from '@ethereumjs/util'
import { createVM, runTx } from '@ethereumjs/vm'
import { Interpreter } from './node_modules/@ethereumjs/evm/dist/esm/interpreter.js'

// The EVM scans a contract's whole code in every call, which takes a quarter of its time.
const scan = Interpreter.prototype._getValidJumpDestinations
const scans = new WeakMap()
Interpreter.prototype._getValidJumpDestinations = function (code) {
  if (!scans.has(code)) scans.set(code, scan.call(this, code))
  return scans.get(code)
}

const machines = new Map()

async function machine({ id, fork, chain }) {
  if (!machines.has(id)) {
    const common = createCustomCommon({ chainId: chain }, Mainnet, { hardfork: fork })
    machines.set(id, await createVM({ common, stateManager: new SimpleStateManager({ common }) }))
  }
  return machines.get(id)
}

async function execute(request) {
  const vm = await machine(request)
  const { common, stateManager } = vm
  if (request.steps) {
    for (const step of request.steps) await stateManager[step]()
    return {}
  }
  const from = createAddressFromString(request.from)
  await stateManager.checkpoint()
  const account = (await stateManager.getAccount(from)) ?? new Account()
  account.nonce = BigInt(request.nonce)
  account.balance = 10n ** 27n
  await stateManager.putAccount(from, account)
  if (request.code) await stateManager.putCode(createAddressFromString(request.to), hexToBytes(request.code))
  const fields = { nonce: account.nonce, gasPrice: 0n, gasLimit: BigInt(request.gas) }
  const tx = createLegacyTx(
    { ...fields, to: request.to ?? undefined, data: request.data, value: BigInt(request.value) },
    { common, freeze: false },
  )
  tx.getSenderAddress = () => from
  const header = { number: request.number, timestamp: request.time, gasLimit: 10n ** 9n, baseFeePerGas: 0n }
  const block = createBlock({ header }, { common, skipConsensusFormatValidation: true })
  // Each transaction has its own block. A list that kept growing would be copied in every call.
  vm.evm.blockLevelAccessList &&= createBlockLevelAccessList()
  let answer
  try {
    const result = await runTx(vm, { tx, block, skipHardForkValidation: true })
    answer = {
      error: result.execResult.exceptionError?.error ?? '',
      output: bytesToHex(result.execResult.returnValue),
      gas: Number(result.totalGasSpent),
      execution: Number(result.execResult.executionGasUsed),
      logs: result.receipt.logs.map(([at, topics, data]) => [at, ...topics, data].map(bytesToHex)),
    }
  } catch (error) {
    answer = { error: error.message, output: '0x', gas: 0, execution: 0, logs: [] }
  }
  await (request.keep ? stateManager.commit() : stateManager.revert())
  return answer
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await execute(JSON.parse(line))))
}
