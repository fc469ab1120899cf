# Each sentence of the README's promises, in its order and without Markdown's links and emphasis, with the tests that show it.
# A test is a node ID of pytest, or `fault:ID` for a row of tests/faults/faults.yaml.
# tests/unit/project/test_promises.py checks that the sentences are the README's, and that the tests exist.

# 1
- sentence: Ordinary Compose files run as they are, with `.env`, `build:` and, once you allow them, devices and the host network.
  tests:
    - tests/lab/test_journey.py::test_build_and_rollback
    - tests/lab/test_journey.py::test_miniflux_and_mosquitto_run_and_one_is_updated
- sentence: An app that publishes a web port gets a name with HTTPS.
  tests:
    - tests/unit/apps/test_app_names.py::test_the_only_port_that_speaks_http_gets_the_name_without_a_question
    - tests/unit/apps/test_app_names.py::test_the_owner_chooses_among_several_and_a_page_is_the_default
    - tests/lab/test_journey.py::test_miniflux_and_mosquitto_run_and_one_is_updated
- sentence: That name is private until you share it.
  tests:
    - tests/modules/ingress/test_ingress_access.py::test_a_route_answers_only_private_clients
    - tests/lab/test_journey.py::test_the_internet_reaches_only_the_public_app

# 2
- sentence: Failed updates undo themselves.
  tests:
    - tests/unit/apps/test_app_checkpoints.py::test_after_a_power_cut_at_any_step_a_version_runs_on_its_own_data
    - tests/modules/apps/test_app_versions.py::test_a_failed_update_is_rolled_back_with_its_data_and_a_restore_stays
- sentence: >-
    If a new version does not start, the app gets its old image and its data back; a library, such as your photos, stays as it is.
  tests:
    - tests/lab/test_journey.py::test_a_failed_update_returns_the_image_and_the_data
    - tests/unit/apps/test_app_checkpoints.py::test_the_data_returns_as_it_was_at_the_stop_and_nothing_else_changes
    - tests/unit/apps/test_app_libraries.py::test_a_failed_update_leaves_it_too_unless_a_label_calls_it_own_data
- sentence: If you ask for it, the cluster updates an app at night.
  tests:
    - tests/unit/master/test_app_unattended.py::test_an_image_is_installed_after_three_days_with_a_checkpoint_and_one_message
    - tests/unit/master/test_app_unattended.py::test_nothing_happens_at_noon_in_a_test_run_or_without_the_owners_word
    - tests/lab/test_journey.py::test_the_cluster_updates_an_app_by_itself_and_a_rollback_stays

# 3
- sentence: Backups are tested.
  tests:
    - tests/lab/test_journey.py::test_back_up_and_restore_an_app
    - tests/modules/backup/test_backup_drill.py::test_a_flipped_byte_in_a_pack
- sentence: Once you choose a USB disk, Backblaze B2 or both, they run every night.
  tests:
    - tests/modules/backup/test_backup_schedule.py::test_by_default_backups_are_nightly_and_drills_weekly
    - tests/lab/test_journey.py::test_back_up_and_restore_an_app
- sentence: A weekly drill restores and verifies them, or a sample if space is short.
  tests:
    - tests/modules/backup/test_backup_schedule.py::test_by_default_backups_are_nightly_and_drills_weekly
    - tests/modules/backup/test_backup_drill.py::test_an_intact_backup_passes
    - tests/modules/backup/test_backup_drill.py::test_files_that_do_not_match_the_manifest
    - tests/modules/backup/test_backup_drill.py::test_a_group_larger_than_the_free_space_is_verified_by_sample
- sentence: >-
    It also starts an isolated copy of each app, or says why it cannot, as for an app with a device or over 20 GB of data.
  tests:
    - tests/lab/test_journey.py::test_back_up_and_restore_an_app
    - tests/unit/apps/test_sealed.py::test_a_copy_has_no_connection_or_identity_of_the_app
    - tests/unit/apps/test_sealed.py::test_a_drill_fails_only_for_a_copy_that_was_tried
    - tests/unit/backup/test_drill_size.py::test_a_drill_starts_an_app_of_20_gb_and_names_a_larger_one

# 4
- sentence: No rollback, move or restore loses a file in an app's volumes or folders.
  tests:
    - tests/search/test_sequences.py::test_no_sequence_breaks_an_invariant
    - tests/search/test_known_faults.py::test_an_edit_that_a_rollback_has_replaced_never_expires
    - tests/search/test_every_cut.py::test_a_move_ends_on_one_node_and_the_same_command_completes_it
    - tests/modules/apps/test_app_data.py::test_a_move_brings_the_last_write_and_keeps_the_old_data
- sentence: A restore keeps what it replaces, and survives a power cut.
  tests:
    - tests/unit/apps/test_app_kept.py::test_a_restore_keeps_the_present_data_from_which_the_app_can_start_again
    - tests/search/test_every_cut.py::test_a_restore_is_finished_or_has_changed_nothing
    - tests/unit/backup/test_replacement.py::test_kept_restore_undoes_a_restore_and_can_be_undone_in_turn
    - tests/unit/backup/test_replacement.py::test_a_power_cut_at_any_rename_is_finished_or_undone
- sentence: Restoring an app leaves the other apps alone, and only adds missing files to a library.
  tests:
    - tests/search/test_known_faults.py::test_d4_a_restore_leaves_an_app_inside_its_mount
    - tests/unit/apps/test_app_libraries.py::test_a_restore_adds_what_a_library_lacks_and_replaces_nothing

# 5
- sentence: A board may die.
  tests:
    - tests/lab/test_journey.py::test_a_power_cut_fails_the_replicated_app_over_and_sends_alerts
- sentence: >-
    One command puts a blank board in its place, with the data of its last backup; for the master, you give it your recovery kit.
  tests:
    - tests/lab/test_journey.py::test_a_stolen_manager_is_evicted_and_replaced
    - tests/modules/backup/test_backup_restore_master.py::test_a_blank_board_gets_secrets_keys_and_site_file_with_the_kit_alone
    - tests/lab/test_lost_master.py::test_a_running_master_is_retired_and_replaced_without_losing_a_write
- sentence: With three boards, an app that you replicate is back by itself in about a minute.
  tests:
    - tests/lab/test_journey.py::test_a_power_cut_fails_the_replicated_app_over_and_sends_alerts
    - fault:R1

# 6
- sentence: You can leave.
  tests:
    - tests/lab/test_journey.py::test_a_compose_project_is_imported_in_place_and_exported
- sentence: Unless it is replicated, an app starts with nothing but its own board.
  tests:
    - tests/unit/apps/test_app_autostart.py::test_an_app_starts_if_nobody_knows_better_and_a_supervisor_takes_it_over
    - tests/unit/apps/test_app_autostart.py::test_a_replicated_app_needs_a_supervisor_even_with_a_lease
    - tests/lab/test_one_board.py::test_a_boot_without_a_network
- sentence: "`export` returns an app and its data to plain Compose; large libraries are optional."
  tests:
    - tests/lab/test_journey.py::test_a_compose_project_is_imported_in_place_and_exported
    - tests/unit/migrate/test_export_action.py::test_own_data_comes_along_whatever_its_size
- sentence: Plain `salt` and `docker` work on the boards, and plain `restic` opens the backups.
  tests:
    - tests/lab/test_journey.py::test_salt_operates_apps_without_the_workstation
    - tests/lab/test_journey.py::test_a_compose_project_is_imported_in_place_and_exported
    - tests/modules/backup/test_backup_states.py::test_repositories_are_created_once_and_open_with_either_password
